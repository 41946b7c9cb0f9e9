//! Instances and their lifecycle.

use std::{net::IpAddr, time::Duration};

use super::{Cloud, Uptime, hex};
use crate::{
    api_error::ApiError,
    wire::{InstanceAction, InstanceView, NewInstance, addresses},
};

/// The notice period of a spot interruption.
const SPOT_NOTICE: Duration = Duration::from_secs(120);
const USER_DATA_LIMIT_BYTES: usize = 16 << 10;

#[derive(Debug, Clone)]
pub(crate) struct Instance {
    pub(crate) id: String,
    pub(crate) zone: String,
    pub(crate) launched: Uptime,
    /// The launch parameters. Tags can change later.
    pub(crate) spec: NewInstance,
    /// The action and time of an announced spot interruption.
    pub(crate) interruption: Option<(String, Uptime)>,
    desired: DesiredState,
    /// The end of the transitional state, such as `pending` or `stopping`.
    until: Uptime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DesiredState {
    Started,
    Stopped,
    Terminated,
}

/// An instance's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Pending,
    Running,
    ShuttingDown,
    Terminated,
    Stopping,
    Stopped,
}

impl State {
    /// The state's code and name in the API.
    pub(crate) fn code_and_name(self) -> (u16, &'static str) {
        match self {
            Self::Pending => (0, "pending"),
            Self::Running => (16, "running"),
            Self::ShuttingDown => (32, "shutting-down"),
            Self::Terminated => (48, "terminated"),
            Self::Stopping => (64, "stopping"),
            Self::Stopped => (80, "stopped"),
        }
    }
}

impl Instance {
    pub(crate) fn state(&self, now: Uptime) -> State {
        match (self.desired, now < self.until) {
            (DesiredState::Started, true) => State::Pending,
            (DesiredState::Started, false) => State::Running,
            (DesiredState::Stopped, true) => State::Stopping,
            (DesiredState::Stopped, false) => State::Stopped,
            (DesiredState::Terminated, true) => State::ShuttingDown,
            (DesiredState::Terminated, false) => State::Terminated,
        }
    }

    /// The code and message that explain why the instance is not running.
    pub(crate) fn reason(&self, now: Uptime) -> Option<(&'static str, &'static str)> {
        const CODE: &str = "Client.UserInitiatedShutdown";
        let reason = (CODE, "Client.UserInitiatedShutdown: User initiated shutdown");
        (!matches!(self.state(now), State::Pending | State::Running)).then_some(reason)
    }

    pub(crate) fn is_running(&self, now: Uptime) -> bool {
        self.state(now) == State::Running
    }

    /// Whether the instance is shutting down or terminated.
    pub(crate) fn is_terminating(&self, now: Uptime) -> bool {
        matches!(self.state(now), State::ShuttingDown | State::Terminated)
    }

    /// The instance's addresses. A terminated instance has none.
    pub(crate) fn addresses(&self, now: Uptime) -> Option<&NewInstance> {
        (self.state(now) != State::Terminated).then_some(&self.spec)
    }

    pub(crate) fn view(&self, now: Uptime) -> InstanceView {
        let NewInstance { tags, private_ipv4, public_ipv4, ipv6, .. } = self.spec.clone();
        let id = self.id.clone();
        let zone = self.zone.clone();
        let state = self.state(now).code_and_name().1.to_owned();
        InstanceView { id, state, tags, zone, private_ipv4, public_ipv4, ipv6 }
    }
}

impl Cloud {
    /// Launches an instance.
    pub(crate) fn launch(&mut self, new: NewInstance, now: Uptime) -> Result<&Instance, ApiError> {
        let number = self.next_number();
        let id = new
            .id
            .clone()
            .unwrap_or_else(|| format!("i-0{}", &hex(format!("instance {number}").as_bytes(), 8)));
        if !is_instance_id(&id) {
            return Err(malformed_id(&id));
        }
        if self.instances.iter().any(|instance| instance.id == id) {
            return Err(ApiError::new(
                "InvalidInstanceID.Duplicate",
                format!("there is an instance {id}"),
            ));
        }
        if let Some(address) =
            addresses(&new).find(|address| self.instance_at(*address, now).is_some())
        {
            return Err(ApiError::new(
                "InvalidIPAddress.InUse",
                format!("Address {address} is in use."),
            ));
        }
        if new.user_data.as_ref().is_some_and(|data| data.len() > USER_DATA_LIMIT_BYTES) {
            let text = format!("User data is limited to {USER_DATA_LIMIT_BYTES} bytes");
            return Err(ApiError::new("InvalidParameterValue", text));
        }
        let zone = new.zone.clone().unwrap_or_else(|| format!("{}a", self.settings.region));
        let until = now + self.settings.pending;
        let desired = DesiredState::Started;
        let interruption = None;
        self.instances.push(Instance {
            id,
            zone,
            launched: now,
            spec: new,
            interruption,
            desired,
            until,
        });
        Ok(&self.instances[self.instances.len() - 1])
    }

    /// Announces a spot interruption in the instance's metadata. `None` withdraws it.
    pub(crate) fn interrupt(
        &mut self,
        id: &str,
        action: Option<String>,
        now: Uptime,
    ) -> Result<(), ApiError> {
        self.instance_mut(id, now)?.interruption = action.map(|action| (action, now + SPOT_NOTICE));
        Ok(())
    }

    /// Terminates, stops, starts or forgets an instance.
    pub(crate) fn apply_action(
        &mut self,
        id: &str,
        act: InstanceAction,
        now: Uptime,
    ) -> Result<(), ApiError> {
        let pending = self.settings.pending;
        let stopping = self.settings.stopping;
        let retention = self.settings.terminated_listed;
        let instance = self.instance_mut(id, now)?;
        let (desired, delay) = match (act, instance.desired) {
            (InstanceAction::Forget, _) => {
                instance.desired = DesiredState::Terminated;
                instance.until = now.saturating_sub(retention);
                self.instances.retain(|instance| instance.id != id);
                return Ok(());
            }
            (InstanceAction::Terminate, DesiredState::Started | DesiredState::Stopped) => {
                (DesiredState::Terminated, stopping)
            }
            (InstanceAction::Stop, DesiredState::Started) => (DesiredState::Stopped, stopping),
            (InstanceAction::Start, DesiredState::Stopped) => (DesiredState::Started, pending),
            (InstanceAction::Terminate, DesiredState::Terminated)
            | (InstanceAction::Stop, DesiredState::Stopped)
            | (InstanceAction::Start, DesiredState::Started) => {
                return Ok(());
            }
            (InstanceAction::Stop | InstanceAction::Start, DesiredState::Terminated) => {
                let text =
                    format!("The instance '{id}' is terminated, and cannot be started or stopped.");
                return Err(ApiError::new("IncorrectInstanceState", text));
            }
        };
        instance.desired = desired;
        instance.until = now + delay;
        Ok(())
    }

    /// The visible instances, including recently terminated ones.
    pub(crate) fn listed(&self, now: Uptime) -> impl Iterator<Item = &Instance> {
        let limit = self.settings.terminated_listed;
        self.instances.iter().filter(move |instance| {
            instance.state(now) != State::Terminated || now < instance.until + limit
        })
    }

    pub(crate) fn instance(&self, id: &str, now: Uptime) -> Result<&Instance, ApiError> {
        self.listed(now).find(|instance| instance.id == id).ok_or_else(|| unknown_instances(&[id]))
    }

    pub(crate) fn instance_mut(
        &mut self,
        id: &str,
        now: Uptime,
    ) -> Result<&mut Instance, ApiError> {
        self.instance(id, now)?;
        self.instances
            .iter_mut()
            .find(|instance| instance.id == id)
            .ok_or_else(|| unknown_instances(&[id]))
    }

    /// The instance that has this address.
    pub(crate) fn instance_at(&self, address: IpAddr, now: Uptime) -> Option<&Instance> {
        self.instances.iter().find(|instance| {
            !instance.is_terminating(now) && addresses(&instance.spec).any(|own| own == address)
        })
    }
}

/// The API's error for unknown instance ids.
pub(crate) fn unknown_instances(ids: &[&str]) -> ApiError {
    let text = match ids {
        [id] => format!("The instance ID '{id}' does not exist"),
        ids => format!("The instance IDs '{}' do not exist", ids.join(", ")),
    };
    ApiError::new("InvalidInstanceID.NotFound", text)
}

pub(crate) fn malformed_id(id: &str) -> ApiError {
    ApiError::new("InvalidInstanceID.Malformed", format!("Invalid id: \"{id}\""))
}

/// Whether `id` is `i-` followed by 8 or 17 hex digits.
pub(crate) fn is_instance_id(id: &str) -> bool {
    id.strip_prefix("i-").is_some_and(|digits| {
        matches!(digits.len(), 8 | 17)
            && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    })
}
