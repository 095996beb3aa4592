//! Mutants: known bugs that can be compiled in, to verify that the tests find them.
//!
//! `mutant!("name")` is the constant `false` in ordinary builds. With the feature `mutants`, it is `true` for the
//! mutant that is [chosen](choose) at run time, so that one build can test every mutant. A whole member of such a build
//! starts with the mutant that the environment variable `MUTANT` names.

#[cfg(feature = "mutants")]
mod chosen {
    use std::sync::LazyLock;

    use parking_lot::RwLock;

    pub(super) static NAME: LazyLock<RwLock<Option<String>>> = LazyLock::new(|| {
        let name = std::env::var_os("MUTANT").and_then(|name| name.into_string().ok());
        RwLock::new(name)
    });
}

/// Activates the named mutant for this process and returns `true`. Without the feature `mutants` it does nothing and
/// returns `false`.
pub fn choose(name: Option<&str>) -> bool {
    #[cfg(feature = "mutants")]
    {
        *chosen::NAME.write() = name.map(str::to_owned);
        true
    }
    #[cfg(not(feature = "mutants"))]
    {
        let _ = name;
        false
    }
}

/// Returns whether this mutant was chosen.
#[cfg(feature = "mutants")]
pub fn is_chosen(name: &str) -> bool {
    chosen::NAME.read().as_deref() == Some(name)
}

/// Evaluates to `true` if the known bug of this name is active; see the module.
macro_rules! mutant {
    ($name:literal) => {{
        #[cfg(feature = "mutants")]
        let chosen = $crate::mutant::is_chosen($name);
        #[cfg(not(feature = "mutants"))]
        let chosen = false;
        chosen
    }};
}
pub(crate) use mutant;
