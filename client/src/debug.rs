//! Implements `Debug` for the handles, so that an application's own types can derive it.
//!
//! They print only their names, because their state has keys and values, which must not end up in a log.

use std::fmt;

macro_rules! by_name {
    ($($(#[$condition:meta])* $name:ident in $($module:ident)::+),* $(,)?) => {$(
        $(#[$condition])*
        impl fmt::Debug for $($module)::+::$name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    )*};
}

by_name! {
    AdminClient in crate,
    Client in crate,
    Lease in crate,
    RawClient in crate,
    Snapshot in crate,
    Transaction in crate,
    TransactionClient in crate,
    ResumableWatch in crate::watch,
    Watch in crate::watch,
    WatchBuilder in crate::watch,
    #[cfg(feature = "grpc")]
    GrpcRuntime in crate::grpc,
    #[cfg(feature = "internal")]
    Export in crate::bulk,
    #[cfg(feature = "internal")]
    SpaceClient in crate::bulk,
}
