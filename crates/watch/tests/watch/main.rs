//! The watch hub through its public interface.

mod cost;
mod histories;
mod retention;
