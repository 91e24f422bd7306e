//! What a new user does first, on etcd and on Kvorum: the same commands must have the same output, except for ids and
//! indexes. Also starts that must fail, with an exit code and one clear sentence.

mod commands;
mod startup_errors;
