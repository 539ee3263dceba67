//! Lets tests act at each of Luau's allocations. Only debug builds have this file.
//!
//! Luau takes small objects from pages, so few allocations reach an allocator that could refuse them.
//! `build.rs` therefore has the linker send the calls of Luau's own allocation functions here.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr;

use mlua::ffi::{self, lua_State};

/// Returns whether the allocation fails.
pub type Hook = fn(*mut lua_State) -> bool;

thread_local! {
    pub static HOOK: Cell<Option<Hook>> = const { Cell::new(None) };
}

/// A size beyond the tests' memory limit. Luau is made to ask for it, and fails as it does at the limit.
const TOO_LARGE: usize = 64 << 20;

/// Whether the limit is in force: mlua lifts it where it could not handle a failure.
fn is_limited(state: *mut lua_State) -> bool {
    // SAFETY: Luau is about to call this allocator itself. The block is given back with its size.
    unsafe {
        let mut data = ptr::null_mut();
        let allocate = ffi::lua_getallocf(state, &raw mut data);
        let block = allocate(data, ptr::null_mut(), 0, TOO_LARGE);
        allocate(data, block, TOO_LARGE, 0);
        block.is_null()
    }
}

macro_rules! wrap {
    ($symbol:literal, ($($before:ident: $before_type:ty),*), ($($after:ident: $after_type:ty),*)) => {
        const _: () = {
            unsafe extern "C-unwind" {
                #[link_name = concat!("__real_", $symbol)]
                fn real(
                    state: *mut lua_State, $($before: $before_type,)* bytes: usize, $($after: $after_type),*
                ) -> *mut c_void;
            }

            // SAFETY: only the linker's `--wrap` uses this name, and the signature is the original's.
            #[unsafe(export_name = concat!("__wrap_", $symbol))]
            unsafe extern "C-unwind" fn wrapper(
                state: *mut lua_State, $($before: $before_type,)* bytes: usize, $($after: $after_type),*
            ) -> *mut c_void {
                let fails = bytes > 0 && HOOK.get().is_some_and(|hook| hook(state));
                let bytes = if fails && is_limited(state) { TOO_LARGE } else { bytes };
                // SAFETY: these are Luau's own arguments, or a size for which it gets no memory.
                unsafe { real(state, $($before,)* bytes, $($after),*) }
            }
        };
    };
}

wrap!("_Z9luaM_new_P9lua_Statemh", (), (category: u8));
wrap!("_Z12luaM_trynew_P9lua_Statemh", (), (category: u8));
wrap!("_Z12luaM_newgco_P9lua_Statemhii", (), (category: u8, kind: c_int, tag: c_int));
wrap!("_Z13luaM_realloc_P9lua_StatePvmmh", (block: *mut c_void, old_bytes: usize), (category: u8));
