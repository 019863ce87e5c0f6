//! Dynamic configuration, placement rules, keyspaces and store settings.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::StoreId;

use super::Scheduler;
use crate::config::{GcCollector, InvalidSetting, ScheduleConfig, Setting, Task};
use crate::error::{Error, RequestError};
use crate::gc::GC_WORKER;
use crate::keyspace::{Keyspace, KeyspaceState, Keyspaces};
use crate::limits::{LABELS_MAX, WEIGHT_MAX};
use crate::rules::{Rule, Rules};
use crate::state::StateCommand;
use crate::store::{LEADS_ALL, StoreSettings};

impl Scheduler {
    /// Returns the current configuration, including temporary overrides.
    pub fn config(&self) -> ScheduleConfig {
        ScheduleConfig::clone(&self.shared.state().config_at(self.shared.clock.now()))
    }

    /// Returns the saved configuration, without temporary overrides.
    pub fn saved_config(&self) -> ScheduleConfig {
        self.shared.state().config().clone()
    }

    /// Changes the configuration atomically: `update` gets its current value, so concurrent changes
    /// are not lost. Saves if there is a change.
    pub async fn update_config(
        &self,
        update: impl FnOnce(&mut ScheduleConfig),
    ) -> Result<(), Error> {
        self.change_config(|config| {
            update(config);
            Ok(())
        })
        .await
    }

    /// Changes a setting by name. Saves.
    pub async fn set_setting(&self, name: &str, value: &str) -> Result<(), Error> {
        self.set_settings(&[(name.to_owned(), value.to_owned())]).await
    }

    /// Changes settings by name, all or none of them. Saves. Ends their temporary overrides.
    pub async fn set_settings(&self, settings: &[(String, String)]) -> Result<(), Error> {
        self.change_config(|config| {
            let known = config.clone();
            settings.iter().try_for_each(|(name, value)| config.set(name, value))?;
            Ok(self.check_zones(&known, config)?)
        })
        .await?;
        let mut state = self.shared.state_mut();
        for (name, _) in settings {
            state.overrides_mut().unset(name);
        }
        Ok(())
    }

    /// Overrides settings for this time, all or none of them; zero ends the override. Kept in
    /// memory only: the next leader does not know of it.
    pub fn override_settings(
        &self,
        settings: &[(String, String)],
        time: Duration,
    ) -> Result<(), RequestError> {
        let mut tried = self.saved_config();
        let mut taken = Vec::new();
        for (name, value) in settings {
            let setting = Setting::named(name)?;
            if !setting.can_be_temporary() {
                return Err(InvalidSetting::NotTemporary { name: setting.name }.into());
            }
            tried.set(name, value)?;
            taken.push((setting.name, setting.value(&tried)));
        }
        let until = self.shared.clock.now() + time;
        let mut state = self.shared.state_mut();
        for (name, value) in taken {
            if time.is_zero() {
                state.overrides_mut().unset(name);
            } else {
                state.overrides_mut().set(name, value, until);
            }
        }
        Ok(())
    }

    /// Pauses a task for this time, in memory like [`override_settings`](Self::override_settings).
    pub fn pause_task_for(&self, task: &str, time: Duration) -> Result<(), RequestError> {
        let task = task_named(task)?;
        let until = self.shared.clock.now() + time;
        self.shared.state_mut().overrides_mut().pause(task, until);
        Ok(())
    }

    /// Pauses a task until it is resumed, or resumes it. Saves.
    pub async fn pause_task(&self, task: &str, is_paused: bool) -> Result<(), Error> {
        let task = task_named(task)?;
        self.change_config(|config| {
            let _ =
                if is_paused { config.paused.insert(task) } else { config.paused.remove(&task) };
            Ok(())
        })
        .await?;
        self.shared.state_mut().overrides_mut().resume(task);
        Ok(())
    }

    /// Applies a change to the saved configuration, one at a time.
    async fn change_config(
        &self,
        change: impl FnOnce(&mut ScheduleConfig) -> Result<(), RequestError>,
    ) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        let known = self.saved_config();
        let mut config = known.clone();
        change(&mut config)?;
        if known.gc_collector != config.gc_collector
            && config.gc_collector == GcCollector::Scheduler
        {
            // The client's barrier would block garbage collection forever. It is removed first:
            // until the new configuration is saved, the client remains in charge even without a
            // barrier.
            self.save(&mut writer, StateCommand::RemoveGcBarrier(Bytes::from_static(GC_WORKER)))
                .await?;
        }
        if config != known {
            self.save(&mut writer, StateCommand::PutConfig(config)).await?;
        }
        Ok(())
    }

    /// Returns the default number of peers per region, without placement rules.
    pub fn replicas(&self) -> u32 {
        self.shared.state().replicas()
    }

    /// Returns the number of running operators that a task has started.
    pub fn running_operators(&self, task: Task) -> usize {
        self.with_coordinator(|it| it.running_operators(task))
    }

    /// Returns the placement rules.
    pub fn rules(&self) -> Arc<Rules> {
        self.shared.state().rules().clone()
    }

    /// Adds or replaces a placement rule. Saves.
    pub async fn put_rule(&self, rule: Rule) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        self.rules().check(&rule)?;
        self.save(&mut writer, StateCommand::PutRule(rule)).await
    }

    /// Removes a placement rule. Saves.
    pub async fn remove_rule(&self, name: &str) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        if !self.rules().iter().any(|rule| rule.name == name) {
            return Err(RequestError::RuleNotFound(name.to_owned()).into());
        }
        self.save(&mut writer, StateCommand::RemoveRule(name.to_owned())).await
    }

    /// Returns all keyspaces by id.
    pub fn keyspaces(&self) -> Vec<Keyspace> {
        self.shared.state().keyspaces().iter().cloned().collect()
    }

    /// Returns the keyspace with this name.
    pub fn keyspace(&self, name: &str) -> Result<Keyspace, RequestError> {
        self.shared.state().keyspaces().named(name).cloned()
    }

    /// Creates a keyspace. Saves.
    pub async fn create_keyspace(&self, name: &str) -> Result<Keyspace, Error> {
        self.put_keyspace(|all, now_s| all.create(name, now_s)).await
    }

    /// Changes the state of a keyspace. Saves.
    pub async fn change_keyspace_state(
        &self,
        id: u32,
        state: KeyspaceState,
    ) -> Result<Keyspace, Error> {
        self.put_keyspace(|all, now_s| all.change_state(id, state, now_s)).await
    }

    async fn put_keyspace(
        &self,
        decide: impl FnOnce(&Keyspaces, u64) -> Result<Keyspace, RequestError>,
    ) -> Result<Keyspace, Error> {
        let mut writer = self.writer().await?;
        let now_s = self.time_ms() / 1_000;
        let keyspace = decide(self.shared.state().keyspaces(), now_s)?;
        self.save(&mut writer, StateCommand::PutKeyspace(keyspace.clone())).await?;
        Ok(keyspace)
    }

    /// Replaces the settings of a store. Saves.
    pub async fn put_store_settings(&self, id: u64, settings: StoreSettings) -> Result<(), Error> {
        let weight = settings.leader_weight;
        if weight != LEADS_ALL && weight > WEIGHT_MAX
            || !(1..=WEIGHT_MAX).contains(&settings.data_weight)
        {
            let reason = format!("at most {WEIGHT_MAX} %, and not 0 for data");
            return Err(RequestError::InvalidStoreSettings { what: "weight", reason }.into());
        }
        if settings.labels.len() > LABELS_MAX
            || settings.labels.iter().any(|(name, _)| name.is_empty())
        {
            let reason = format!("at most {LABELS_MAX}, each with a name");
            return Err(RequestError::InvalidStoreSettings { what: "labels", reason }.into());
        }
        let mut writer = self.writer().await?;
        let known = self.store(id)?;
        if known.settings != settings {
            let id: StoreId = known.store.id;
            self.save(&mut writer, StateCommand::PutStoreSettings(id, settings)).await?;
        }
        Ok(())
    }
}

fn task_named(task: &str) -> Result<Task, RequestError> {
    Task::named(task).ok_or_else(|| RequestError::TaskNotFound { name: task.to_owned() })
}
