//! An outside node with its instances, and the effect of a request on it. Performs no I/O.

use std::collections::BTreeMap;

use folkmoot_client::recipes::registry::{Health, Instance};

use crate::definition::outside::{Change, Registration};
use crate::details::{Details, NodeDetails, ServiceDetails, StatedCheck};
use crate::error::{Error, Result};
use crate::local::{Authorize, record_id};

#[derive(Default)]
pub struct Node {
    pub name: String,
    /// Empty if the node does not exist.
    pub address: String,
    pub details: NodeDetails,
    /// Whether the address and the details come from an instance. They then don't become the node's record.
    pub is_recovered: bool,
    /// By their id on the node.
    pub services: BTreeMap<String, Service>,
}

pub struct Service {
    /// An empty host stands for the address of the node.
    instance: Instance,
    details: ServiceDetails,
    checks: Vec<StatedCheck>,
}

impl Service {
    pub fn from_record(mut instance: Instance) -> Self {
        let details = Details::of(&instance);
        if details.node_address.is_none() {
            instance.host.clear();
        }
        let checks = std::mem::take(&mut instance.checks).into_iter().zip(details.checks);
        let checks = checks.map(|(state, details)| StatedCheck { state, details }).collect();
        Self { instance, details: details.service, checks }
    }

    pub fn name(&self) -> &str {
        &self.instance.service
    }
}

impl Node {
    /// Takes the copy of the node from the record of an instance, if the node's own record is lost.
    pub fn recover_from(&mut self, record: &Instance) {
        if self.address.is_empty() && record.node.eq_ignore_ascii_case(&self.name) {
            let details = Details::of(record);
            self.is_recovered = true;
            self.name.clone_from(&record.node);
            self.address = details.address_of_node(record).into();
            self.details = NodeDetails { is_outside: true, ..details.node };
        }
    }

    /// Applies a change. `authorize` is called for each service that it names or replaces.
    pub fn apply(&mut self, change: &Change, authorize: Authorize) -> Result<()> {
        match change {
            Change::Register(registration) => self.register(registration, authorize)?,
            Change::RemoveService(id) => drop(self.services.remove(id)),
            Change::RemoveCheck(id) => self.remove_check(id, authorize)?,
            Change::RemoveNode => *self = Self::default(),
        }
        Ok(())
    }

    fn register(&mut self, new: &Registration, authorize: Authorize) -> Result<()> {
        if std::mem::take(&mut self.is_recovered) {
            self.address.clear();
            self.details = NodeDetails::default();
        }
        if !new.skips_node || self.address.is_empty() {
            self.address.clone_from(&new.address);
            self.details =
                NodeDetails { checks: std::mem::take(&mut self.details.checks), ..new.node.clone() };
        }
        if self.address.is_empty() {
            return Err(Error::invalid("a new node needs an address field=Address"));
        }

        if let Some(definition) = &new.service {
            let id = &definition.instance.id;
            let mut service = Service {
                instance: definition.instance.clone(),
                details: definition.details.clone(),
                checks: Vec::new(),
            };
            authorize(service.name())?;
            if let Some(old) = self.services.remove(id) {
                authorize(old.name())?;
                service.checks = old.checks;
                service.instance.health = old.instance.health;
                service.instance.reason = old.instance.reason;
                service.instance.since_ms = old.instance.since_ms;
            }
            self.services.insert(id.clone(), service);
        }

        for (instance, check) in &new.checks {
            self.remove_check(&check.state.id, authorize)?;
            let checks = self.checks_of(instance.as_deref(), authorize)?;
            let at = checks.partition_point(|other| other.state.id < check.state.id);
            checks.insert(at, check.clone());
        }
        self.details.check_size()
    }

    /// Returns the checks of an instance, or of the node.
    fn checks_of(&mut self, instance: Option<&str>, authorize: Authorize) -> Result<&mut Vec<StatedCheck>> {
        let Some(id) = instance else { return Ok(&mut self.details.checks) };
        let Some(service) = self.services.get_mut(id) else {
            return Err(Error::invalid(format!("the node lacks the service of a check service_id={id:?}")));
        };
        authorize(service.name())?;
        Ok(&mut service.checks)
    }

    fn remove_check(&mut self, id: &str, authorize: Authorize) -> Result<()> {
        self.details.checks.retain(|check| check.state.id != id);
        for service in self.services.values_mut() {
            if let Some(at) = service.checks.iter().position(|check| check.state.id == id) {
                authorize(service.name())?;
                service.checks.remove(at);
            }
        }
        Ok(())
    }

    /// Returns the record of one of the node's instances.
    pub fn record(&self, id: &str, service: &Service) -> Instance {
        let mut record = service.instance.clone().id(record_id(id, &self.name));
        record.node.clone_from(&self.name);
        record.checks = service.checks.iter().map(|check| check.state.clone()).collect();

        // Only an operator sets these two, and no check overrides them.
        let health = self.details.health_with(&record.checks).unwrap_or(Health::Up);
        if health != record.health && !matches!(record.health, Health::Draining | Health::Maintenance) {
            record.health = health;
            record.reason = if health == Health::Up { "" } else { "set through catalog/register" }.into();
            record.since_ms = 0;
        }

        let details = Details {
            service: service.details.clone(),
            node_address: (!record.host.is_empty()).then(|| self.address.clone()),
            node: self.details.clone(),
            checks: service.checks.iter().map(|check| check.details.clone()).collect(),
        };
        details.attach_to(&mut record);
        if record.host.is_empty() {
            record.host.clone_from(&self.address);
        }
        record
    }
}
