//! Settings whose choice is gone. Their names stay valid, and have no effect.

pub(super) struct Retired {
    pub(super) variable: &'static str,
    /// The value that describes every node. With a reservation, all values get the warning.
    always: &'static str,
}

pub(super) const RETIRED: [Retired; 5] = [
    Retired {
        variable: "HYPERCACHE_HTTP_SEMANTICS",
        always: "standard",
    },
    Retired {
        variable: "HYPERCACHE_DRAIN_WRITES",
        always: "serve",
    },
    Retired {
        variable: "HYPERCACHE_REFUSE_UNKEPT_LOCKS",
        always: "true, but only for locks of up to a minute",
    },
    Retired {
        variable: "HYPERCACHE_SCRIPT_ORDER",
        always: "connection",
    },
    Retired {
        variable: "HYPERCACHE_TOURS",
        always: "true",
    },
];

impl Retired {
    /// The warning for a value that asks for something else.
    pub(super) fn warning(&self, given_as: &str, value: &str) -> Option<String> {
        let (always, value) = (self.always, value.trim().trim_matches(['"', '\'']));
        (!value.is_empty() && !value.eq_ignore_ascii_case(always)).then(|| {
            format!(
                "{given_as} is retired and has no effect: a node always behaves as under {always}"
            )
        })
    }
}
