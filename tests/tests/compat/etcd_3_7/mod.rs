//! Behaviour of etcd 3.7.1 that no comparison covers, because the versions that the tests run behave otherwise. The
//! expectations come from its source.

mod server;
mod tools;
