//! What a new user meets first: the console, the demo, and the output on a terminal.

mod console;
mod demo;
mod terminal;
