//! Has the linker replace some of Luau's functions: the calls of a wrapped symbol go to the function
//! of that name with `__wrap_` before it.

use std::env;

/// How Luau prints numbers, reads positions and raises errors. See redis/lua/stack.rs.
const REPLACED: [&str; 3] = [
    "_Z12luai_num2strPcd",
    "lua_tointegerx",
    "_Z10luaD_throwP9lua_Statei",
];

/// See redis/lua/allocations.rs.
const ALLOCATIONS: [&str; 4] = [
    "_Z9luaM_new_P9lua_Statemh",
    "_Z12luaM_trynew_P9lua_Statemh",
    "_Z12luaM_newgco_P9lua_Statemhii",
    "_Z13luaM_realloc_P9lua_StatePvmmh",
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(wraps_allocations)");
    let mut symbols = REPLACED.to_vec();
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-cfg=wraps_allocations");
        symbols.extend(ALLOCATIONS);
    }
    let argument = format!("-Wl,--wrap={}", symbols.join(",--wrap="));
    println!("cargo::rustc-link-arg={argument}");
    // Linker arguments do not reach a package that depends on this one, so its script repeats them.
    println!("cargo::metadata=link_arg={argument}");
}
