//! Parts that concern more than one kind of server: the [configuration file](config), and the tools
//! that [inspect], [compact](compaction), [salvage], [recover](recovery) and [take over](takeover)
//! data.

pub mod compaction;
pub mod config;
pub mod inspect;
mod limits;
pub mod recovery;
pub mod salvage;
pub mod store_call;
pub mod takeover;
