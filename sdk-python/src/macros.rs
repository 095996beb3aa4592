//! The macros that wrap the handles and calls of `folkmoot-bridge` in Python classes.

/// Defines Python classes that wrap `folkmoot-bridge` handles.
macro_rules! class {
    ($($name:ident)*) => {$(
        #[pyclass(frozen, module = "folkmoot._native")]
        pub(crate) struct $name(bridge::$name);

        impl $crate::convert::ToPy for bridge::$name {
            fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
                Ok(Bound::new(py, $name::from(self))?.into_any().unbind())
            }
        }

        impl From<bridge::$name> for $name {
            fn from(handle: bridge::$name) -> Self {
                Self(handle)
            }
        }
    )*};
}
pub(crate) use class;

/// Defines methods that pass their arguments to `folkmoot-bridge` and start a call. A method marked `as detached`
/// continues if it is cancelled.
macro_rules! calls {
    ($class:ident {
        $($name:ident($($arg:ident: $type:ty $(=> $pass:expr)?),*) $(as $wrapper:ident)?;)*
    } $(and { $($rest:tt)* })?) => {
        #[pymethods]
        impl $class {
            $($($rest)*)?
            $(fn $name(&self, py: Python<'_>, $($arg: $type),*) -> PyResult<Pending> {
                let handle = self.0.clone();
                $($(let $arg = $pass;)?)*
                let call = async move { handle.$name($($arg),*).await };
                $(let call = $crate::trace::start_now(py, || folkmoot_bridge::$wrapper(call))?;)?
                start(py, call)
            })*
        }
    };
}
pub(crate) use calls;
