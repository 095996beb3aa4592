//! A single exported type that wraps every kind of stream in `folkmoot-bridge`.

use folkmoot_bridge as bridge;

use crate::completions::start_call;
use crate::error::Result;
use crate::reply::Reply;

trait AnyStream: Send + Sync {
    fn ready(&self, call: i64);
    fn take(&self) -> Result<Option<Reply>>;
    fn done(&self) -> Result<bool>;
    fn stop(&self);
}

macro_rules! streams {
    ($($name:ident)*) => {$(
        impl AnyStream for bridge::$name {
            fn ready(&self, call: i64) {
                start_call!(call, self => ready());
            }

            fn take(&self) -> Result<Option<Reply>> {
                Ok(self.take()?.map(Into::into))
            }

            fn done(&self) -> Result<bool> {
                Ok(self.done()?)
            }

            fn stop(&self) {
                self.stop();
            }
        }

        impl From<bridge::$name> for NativeStream {
            fn from(stream: bridge::$name) -> Self {
                Self(Box::new(stream))
            }
        }
    )*};
}
streams!(WatchStream StateStream LeaderStream RegistrationStream ServiceStream ConfigStream SnapshotStream);

/// A stream. Waiting for an item and taking it are separate calls, so a cancelled call loses no item.
#[derive(uniffi::Object)]
pub struct NativeStream(Box<dyn AnyStream>);

#[uniffi::export]
impl NativeStream {
    pub fn ready(&self, call: i64) {
        self.0.ready(call);
    }

    pub fn take(&self) -> Result<Option<Reply>> {
        self.0.take()
    }

    pub fn done(&self) -> Result<bool> {
        self.0.done()
    }

    pub fn stop(&self) {
        self.0.stop();
    }
}
