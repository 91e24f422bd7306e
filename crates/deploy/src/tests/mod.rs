//! Tests of the planner: a model that drives it through failures, and an example of each problem and consent.

mod consents;
mod example;
mod model;
mod problems;
