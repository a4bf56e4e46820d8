//! What changes servers, from its permission to its end. A promotion is a machine of its own; all else is a [`sequence`] under a
//! [`warrant`].

pub mod promotion;
pub mod sequence;
pub mod stages;
pub mod warrant;
