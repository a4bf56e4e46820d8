//! How test servers are set up. The harness and the live tests share this.

pub mod my_cnf;
pub mod ports;
pub mod release;
pub mod scratch;
