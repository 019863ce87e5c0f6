//! Parts that concern more than one kind of server: the [configuration file](config), and the tools
//! that [inspect], [recover](recovery) and [take over](takeover) data.

pub mod config;
pub mod inspect;
mod limits;
pub mod recovery;
pub mod takeover;
