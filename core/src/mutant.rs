//! Mutants: known bugs that can be compiled in, to verify that the simulator finds them.
//!
//! `mutant!("name")` is the constant `false` in ordinary builds. With `--cfg mutant="name"` it is `true` for that name.
//! With `--cfg mutant="any"` it is `true` for the mutant [chosen](choose) at run time, so that one build can test every
//! mutant.

#[cfg(mutant = "any")]
static CHOSEN: std::sync::RwLock<Option<String>> = std::sync::RwLock::new(None);

/// Activates the named mutant for this process and returns `true`. Without `--cfg mutant="any"` it does nothing and
/// returns `false`.
pub fn choose(name: Option<&str>) -> bool {
    #[cfg(mutant = "any")]
    {
        *CHOSEN.write().unwrap_or_else(std::sync::PoisonError::into_inner) = name.map(str::to_owned);
        true
    }
    #[cfg(not(mutant = "any"))]
    {
        let _ = name;
        false
    }
}

/// Returns whether this mutant was chosen.
#[cfg(mutant = "any")]
pub fn is_chosen(name: &str) -> bool {
    CHOSEN.read().unwrap_or_else(std::sync::PoisonError::into_inner).as_deref() == Some(name)
}

/// Evaluates to `true` if the known bug of this name is active; see the module.
macro_rules! mutant {
    ($name:tt) => {{
        #[cfg(mutant = "any")]
        let chosen = $crate::mutant::is_chosen($name);
        #[cfg(not(mutant = "any"))]
        let chosen = cfg!(mutant = $name);
        chosen
    }};
}
pub(crate) use mutant;
