//! Temporary overrides of the configuration, which expire by themselves.
//!
//! A backup or an import needs balancing to pause, and may be killed before it can end the pause.
//! So it sets an override with a short duration and renews it while it runs. Overrides are not
//! saved: the next leader starts with the saved configuration.

use std::collections::BTreeMap;
use std::sync::Arc;

use kiva_base::Moment;

use super::{ScheduleConfig, Task};

/// Temporary overrides of the saved configuration.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConfigOverrides {
    /// Overridden settings by name, with their value and expiry.
    settings: BTreeMap<&'static str, (String, Moment)>,
    /// Paused tasks with the end of the pause.
    paused: BTreeMap<Task, Moment>,
}

impl ConfigOverrides {
    /// Returns the configuration in effect at `now`.
    pub fn apply_to(&self, saved: &Arc<ScheduleConfig>, now: Moment) -> Arc<ScheduleConfig> {
        let settings = self.settings.iter().filter(|(_, (_, until))| now < *until);
        let paused = self.paused.iter().filter(|(_, until)| now < **until).map(|(task, _)| *task);
        let mut settings = settings.peekable();
        let mut paused = paused.peekable();
        if settings.peek().is_none() && paused.peek().is_none() {
            return Arc::clone(saved);
        }
        let mut config = ScheduleConfig::clone(saved);
        for (name, (value, _)) in settings {
            config.set(name, value).expect("it was validated when it was set");
        }
        config.paused.extend(paused);
        config.into()
    }

    /// Overrides a setting until then.
    pub(crate) fn set(&mut self, name: &'static str, value: String, until: Moment) {
        self.settings.insert(name, (value, until));
    }

    /// Ends the override of a setting.
    pub(crate) fn unset(&mut self, name: &str) {
        self.settings.remove(name);
    }

    /// Pauses a task until then.
    pub(crate) fn pause(&mut self, task: Task, until: Moment) {
        self.paused.insert(task, until);
    }

    /// Ends the temporary pause of a task.
    pub(crate) fn resume(&mut self, task: Task) {
        self.paused.remove(&task);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::after_start(Duration::from_secs(seconds))
    }

    #[test]
    fn an_override_expires_and_reveals_the_saved_value() {
        let mut overrides = ConfigOverrides::default();
        overrides.set("arriving-max", "7".to_owned(), at(10));
        overrides.pause(Task::Data, at(20));
        let saved = Arc::new(ScheduleConfig { arriving_max: 3, ..ScheduleConfig::default() });
        let in_effect = |seconds| {
            let config = overrides.apply_to(&saved, at(seconds));
            (config.arriving_max, config.is_enabled(Task::Data), config.is_enabled(Task::Leaders))
        };
        assert_eq!(
            [9, 10, 19, 20].map(in_effect),
            [(7, false, true), (3, false, true), (3, false, true), (3, true, true),]
        );
        assert!(Arc::ptr_eq(&overrides.apply_to(&saved, at(20)), &saved), "nothing is copied");
    }

    #[test]
    fn a_permanently_paused_task_stays_paused() {
        let mut overrides = ConfigOverrides::default();
        overrides.pause(Task::Data, at(10));
        let saved =
            Arc::new(ScheduleConfig { paused: [Task::Data].into(), ..ScheduleConfig::default() });
        assert!(!overrides.apply_to(&saved, at(11)).is_enabled(Task::Data));
        overrides.resume(Task::Data);
        assert!(!overrides.apply_to(&saved, at(1)).is_enabled(Task::Data));
    }
}
