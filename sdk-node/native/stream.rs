//! Streams with the methods `ready` and `take`.

/// Defines a JavaScript class that wraps a `folkmoot-bridge` stream. Without an item type, it has no `take`.
macro_rules! stream {
    ($name:ident($stream:ident) -> $item:ty, $into:expr) => {
        stream!($name($stream));

        #[napi_derive::napi]
        impl $name {
            #[napi]
            pub fn take(&self) -> napi::Result<Option<$item>> {
                Ok(self.0.take().map_err($crate::call::fail)?.map($into))
            }
        }
    };
    ($name:ident($stream:ident)) => {
        #[napi_derive::napi]
        pub struct $name(pub(crate) folkmoot_bridge::$stream);

        #[napi_derive::napi]
        impl $name {
            #[napi]
            pub fn ready<'e>(
                &self,
                env: &'e napi::Env,
                cancel: Option<u32>,
            ) -> napi::Result<napi::bindgen_prelude::PromiseRaw<'e, ()>> {
                let stream = self.0.clone();
                $crate::call::call(env, cancel, async move { stream.ready().await }, |()| ())
            }

            /// Calls the function once, when there is an item or the stream has ended. Does not keep the process alive.
            #[napi]
            pub fn ready_weak(&self, callback: napi::bindgen_prelude::Function<(), ()>) -> napi::Result<()> {
                let callback = $crate::call::weak(&callback)?;
                let stream = self.0.clone();
                let runtime = folkmoot_bridge::runtime().map_err($crate::call::fail)?;
                runtime.spawn(async move {
                    // An error can be ignored here, because the next `take` returns it.
                    let _ = stream.ready().await;
                    callback.call((), napi::threadsafe_function::ThreadsafeFunctionCallMode::NonBlocking);
                });
                Ok(())
            }

            #[napi]
            pub fn done(&self) -> napi::Result<bool> {
                self.0.done().map_err($crate::call::fail)
            }

            #[napi]
            pub fn stop(&self) {
                self.0.stop();
            }
        }
    };
}
pub(crate) use stream;
