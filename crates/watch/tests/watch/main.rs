//! The watch hub through its public interface.

mod cost;
mod finish;
mod histories;
mod retention;
