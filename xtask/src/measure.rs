//! Measurements of real servers under load.

pub(crate) mod backup;
pub(crate) mod endure;
pub(crate) mod figures;
pub(crate) mod flood;
mod plot;
pub(crate) mod scale;
pub(crate) mod sustained;
