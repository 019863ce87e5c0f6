//! Settings of the dynamic configuration by name.

use std::fmt::Display;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::{GcCollector, ScheduleConfig};
use crate::limits::{
    ELECTION_TIMEOUT_MS_MAX, LABELS_MAX, REPLICAS_MAX, SNAPSHOT_RATE_MIN, STORE_DOWN_MS_MAX,
    STORE_DOWN_MS_MIN,
};

/// Setting that can be changed by name.
pub struct Setting {
    /// Name of the setting.
    pub name: &'static str,
    /// Description for administrators.
    pub about: &'static str,
    get: fn(&ScheduleConfig) -> String,
    set: fn(&mut ScheduleConfig, &str) -> Result<(), String>,
}

/// Error of a change of settings.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidSetting {
    /// No setting has this name.
    #[error("no setting is called `{name}`: there are {}", setting_names())]
    Unknown {
        /// Requested name.
        name: String,
    },
    /// The setting cannot be overridden temporarily.
    #[error("`{name}` cannot be overridden temporarily")]
    NotTemporary {
        /// Name of the setting.
        name: &'static str,
    },
    /// The value is invalid.
    #[error("`{name}` cannot be `{value}`: {reason}")]
    Value {
        /// Name of the setting.
        name: &'static str,
        /// Requested value.
        value: String,
        /// Description of valid values.
        reason: String,
    },
}

fn setting_names() -> String {
    Setting::ALL.iter().map(|setting| setting.name).collect::<Vec<_>>().join(", ")
}

/// Maximum duration: a year.
const MS_MAX: u64 = 365 * 24 * 3_600_000;

/// Maximum of a count. Clients that want no limit send the largest value of some integer type.
const COUNT_UNLIMITED: usize = u32::MAX as usize;

/// Value of `replicas` until it is changed.
const INITIAL_REPLICAS: &str = "as born";

impl Setting {
    /// All settings.
    pub const ALL: [Self; 14] = [
        Self {
            name: "store-down-ms",
            about: "time without heartbeats after which the peers of a store are replaced",
            get: |config| config.store_down.as_millis().to_string(),
            set: |config, value| {
                let ms = number(value, STORE_DOWN_MS_MIN..=STORE_DOWN_MS_MAX)?;
                config.store_down = Duration::from_millis(ms.into());
                Ok(())
            },
        },
        Self {
            name: "location-labels",
            about: "location labels that keep replicas apart, the outermost first",
            get: |config| config.location_labels.join(","),
            set: |config, value| {
                config.location_labels = names(value)?;
                Ok(())
            },
        },
        Self {
            name: "replicas",
            about: "peers per region, unless a rule applies; `as born` is the initial number",
            get: |config| {
                config.replicas.map_or(INITIAL_REPLICAS.to_owned(), |count| count.to_string())
            },
            set: |config, value| {
                let count = || number(value, 1..=REPLICAS_MAX).map(Some);
                config.replicas = if value == INITIAL_REPLICAS { None } else { count()? };
                Ok(())
            },
        },
        Self {
            name: "arriving-max",
            about: "peers that are added to a store at a time, unless it has its own limit",
            get: |config| config.arriving_max.to_string(),
            set: |config, value| {
                config.arriving_max = number(value, 1..=COUNT_UNLIMITED)?;
                Ok(())
            },
        },
        Self {
            name: "merge-after-ms",
            about: "time for which a region must be small before it is merged",
            get: |config| config.merge_after.as_millis().to_string(),
            set: |config, value| set_ms(&mut config.merge_after, value, 0),
        },
        Self {
            name: "merges-max",
            about: "regions that are merged at a time; 0 stops merging",
            get: |config| config.merges_max.to_string(),
            set: |config, value| {
                config.merges_max = number(value, 0..=COUNT_UNLIMITED)?;
                Ok(())
            },
        },
        Self {
            name: "hot-keys-per-s",
            about: "load from which a region is hot, in keys per second",
            get: |config| config.hot_keys_per_s.to_string(),
            set: |config, value| {
                config.hot_keys_per_s = number(value, 1..=u64::MAX)?;
                Ok(())
            },
        },
        Self {
            name: "gc-life-ms",
            about: "time for which old versions are kept; 0 keeps them forever",
            get: |config| config.gc_life.as_millis().to_string(),
            set: |config, value| set_ms(&mut config.gc_life, value, 0),
        },
        Self {
            name: "gc-snapshot-life-ms",
            about: "age up to which a snapshot that is being read keeps its versions",
            get: |config| config.gc_snapshot_life.as_millis().to_string(),
            set: |config, value| set_ms(&mut config.gc_snapshot_life, value, 0),
        },
        Self {
            name: "gc-collector",
            about: "owner of garbage collection: the scheduler, or a client such as a database",
            get: |config| config.gc_collector.name().to_owned(),
            set: |config, value| {
                let all = [GcCollector::Scheduler, GcCollector::Client];
                let found = all.into_iter().find(|collector| collector.name() == value);
                config.gc_collector = found.ok_or("`scheduler` or `client`")?;
                Ok(())
            },
        },
        Self {
            name: "leader-zones",
            about: "zones for the leaders of the scheduler and of regions, the preferred first",
            get: |config| config.leader_zones.join(","),
            set: |config, value| {
                config.leader_zones = names(value)?;
                Ok(())
            },
        },
        Self {
            name: "isolation-level",
            about: "location label whose value no two voters may share, even for a repair",
            get: |config| config.isolation_level.clone().unwrap_or_default(),
            set: |config, value| {
                config.isolation_level = Some(value.trim().to_owned()).filter(|it| !it.is_empty());
                Ok(())
            },
        },
        Self {
            name: "election-timeout-ms",
            about: "shortest wait for a silent leader, if that is to be more than ten ticks",
            get: |config| config.election_timeout.as_millis().to_string(),
            set: |config, value| {
                let ms = number(value, 0..=ELECTION_TIMEOUT_MS_MAX)?;
                config.election_timeout = Duration::from_millis(ms);
                Ok(())
            },
        },
        Self {
            name: "snapshot-bytes-per-second",
            about: "rate at which each store sends moved regions; 0 for the limit in its file",
            get: |config| config.snapshot_rate.map_or(0, NonZeroU64::get).to_string(),
            set: |config, value| {
                let rate = || number(value, SNAPSHOT_RATE_MIN..=u64::MAX).map(NonZeroU64::new);
                config.snapshot_rate = if value == "0" { None } else { rate()? };
                Ok(())
            },
        },
    ];

    /// Returns the setting with this name.
    pub fn named(name: &str) -> Result<&'static Self, InvalidSetting> {
        let unknown = || InvalidSetting::Unknown { name: name.to_owned() };
        Self::ALL.iter().find(|setting| setting.name == name).ok_or_else(unknown)
    }

    /// Returns true if the setting can be overridden temporarily. The others would move data when
    /// they change, and again when they change back; a client that drives garbage collection does
    /// so permanently; and members know only the saved election timeout.
    pub fn can_be_temporary(&self) -> bool {
        !["replicas", "location-labels", "gc-collector", "election-timeout-ms"].contains(&self.name)
            && self.is_portable()
    }

    /// Returns false if the value fits only the zones of this cluster, so that backups leave it
    /// out.
    pub fn is_portable(&self) -> bool {
        !["leader-zones", "isolation-level"].contains(&self.name)
    }

    /// Returns the value in the form that [`ScheduleConfig::set`] accepts.
    pub fn value(&self, config: &ScheduleConfig) -> String {
        (self.get)(config)
    }
}

impl ScheduleConfig {
    /// Changes a setting by name.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), InvalidSetting> {
        let setting = Setting::named(name)?;
        (setting.set)(self, value).map_err(|reason| InvalidSetting::Value {
            name: setting.name,
            value: value.to_owned(),
            reason,
        })
    }
}

fn names(value: &str) -> Result<Arc<[String]>, String> {
    let names = Vec::from_iter(value.split(',').map(|name| name.trim().to_owned()));
    let is_none = names.iter().all(String::is_empty);
    if !is_none && names.iter().any(String::is_empty) || names.len() > LABELS_MAX {
        return Err(format!("names with commas in between, at most {LABELS_MAX}"));
    }
    Ok(if is_none { [].into() } else { names.into() })
}

fn set_ms(setting: &mut Duration, value: &str, least: u64) -> Result<(), String> {
    *setting = Duration::from_millis(number(value, least..=MS_MAX)?);
    Ok(())
}

fn number<T: FromStr + PartialOrd + Display>(
    text: &str,
    range: RangeInclusive<T>,
) -> Result<T, String> {
    let found = text.parse().ok().filter(|number| range.contains(number));
    found.ok_or_else(|| format!("a number from {} to {}", range.start(), range.end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_accepts_the_value_it_shows() {
        let mut config = ScheduleConfig::default();
        let values = "90000 zone,host 5 2 0 4 77 60000 0 client b,a zone 2000 8000000";
        for (setting, value) in Setting::ALL.iter().zip(values.split(' ')) {
            config.set(setting.name, value).unwrap();
            assert_eq!(setting.value(&config), value);
            let same = config.clone();
            config.set(setting.name, &setting.value(&same)).unwrap();
            assert_eq!(config, same);
        }
        for setting in &Setting::ALL {
            config.set(setting.name, &setting.value(&ScheduleConfig::default())).unwrap();
        }
        assert_eq!(config, ScheduleConfig::default());
    }

    #[test]
    fn an_invalid_value_is_rejected_and_changes_nothing() {
        let mut config = ScheduleConfig::default();
        let no = |config: &mut ScheduleConfig, name, value| {
            config.set(name, value).unwrap_err().to_string()
        };
        let error = no(&mut config, "store-down-ms", "1800");
        assert!(error.contains("a number from 15000 to"), "{error}");
        assert!(no(&mut config, "location-labels", "zone,,host").contains("commas"));
        assert!(no(&mut config, "gc-collector", "me").contains("`scheduler` or `client`"));
        assert!(no(&mut config, "replicas", "two").contains("a number"));
        assert!(no(&mut config, "arriving-max", "0").contains("a number from 1 to"));
        assert!(no(&mut config, "speed", "1").contains("store-down-ms, location-labels"));
        assert_eq!(config, ScheduleConfig::default());
    }
}
