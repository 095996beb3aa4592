//! The shape of the fleet: its services, hosts and instances. Performs no I/O.
//!
//! A fleet consists of equal blocks. Each service has one resident instance on each host of its block. The load never
//! touches a resident, so one that is absent has vanished. Changes concern additional instances, the guests.

use std::net::Ipv4Addr;
use std::ops::Range;

use rand::SeedableRng as _;
use rand::rngs::SmallRng;

/// Resident instances of a service, and hosts of a block.
pub const RESIDENTS: usize = 50;
const BLOCK_SERVICES: usize = 200;
pub const BLOCK_INSTANCES: usize = RESIDENTS * BLOCK_SERVICES;
const BLOCK_CHANGES_PER_S: f64 = 3.5;
/// Services that an agent follows. The real agents follow the first ones.
pub const FOLLOWED: usize = 20;
pub const PORT: u16 = 8080;
const FIRST_HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
pub const GUEST_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// The size of a fleet. Hosts and changes grow with it, so that one agent has the same work at each size.
#[derive(Debug, Clone, Copy)]
pub struct Fleet {
    pub blocks: usize,
}

impl Fleet {
    pub fn instances(self) -> usize {
        self.blocks * BLOCK_INSTANCES
    }

    pub fn services(self) -> usize {
        self.blocks * BLOCK_SERVICES
    }

    /// Returns the number of hosts. Each has one lease and one simulated agent.
    pub fn hosts(self) -> usize {
        self.blocks * RESIDENTS
    }

    pub fn changes_per_s(self) -> f64 {
        self.blocks as f64 * BLOCK_CHANGES_PER_S
    }

    /// Returns the services that the agent of a host follows, the same ones in each run.
    pub fn followed_by(self, host: usize) -> Vec<usize> {
        let mut random = SmallRng::seed_from_u64(host as u64);
        rand::seq::index::sample(&mut random, self.services(), FOLLOWED).into_vec()
    }
}

pub fn hosts_of_block(block: usize) -> Range<usize> {
    block * RESIDENTS..(block + 1) * RESIDENTS
}

pub fn residents_of_host(host: usize) -> Vec<Instance> {
    let first = host / RESIDENTS * BLOCK_SERVICES;
    let id = Id::Resident { slot: host % RESIDENTS };
    (first..first + BLOCK_SERVICES).map(|service| Instance { service, id }).collect()
}

pub fn service_name(service: usize) -> String {
    format!("service-{service:05}")
}

pub fn host_name(host: usize) -> String {
    format!("host-{host:05}")
}

pub fn host_address(host: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_HOST.to_bits() + host as u32)
}

/// Identifies an instance within its service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Id {
    Resident {
        slot: usize,
    },
    /// The time of its registration is in the id, so that each receiver can compute the delay.
    Guest {
        due_us: u64,
    },
}

impl Id {
    /// Parses the result of [`Instance::name`].
    pub fn parse(name: &[u8]) -> Option<Self> {
        let (id, _service) = std::str::from_utf8(name).ok()?.split_once('.')?;
        match id.split_once('-')? {
            ("resident", slot) => {
                Some(Self::Resident { slot: slot.parse().ok().filter(|slot| *slot < RESIDENTS)? })
            }
            ("guest", due_us) => Some(Self::Guest { due_us: due_us.parse().ok()? }),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instance {
    pub service: usize,
    pub id: Id,
}

impl Instance {
    /// Returns the id in the registry. It includes the service, because Consul needs ids that are unique on a host.
    pub fn name(self) -> String {
        let service = service_name(self.service);
        match self.id {
            Id::Resident { slot } => format!("resident-{slot:02}.{service}"),
            Id::Guest { due_us } => format!("guest-{due_us}.{service}"),
        }
    }

    pub fn host(self) -> usize {
        let slot = match self.id {
            Id::Resident { slot } => slot,
            // The control run removes the first host.
            Id::Guest { .. } => 1 + self.service % (RESIDENTS - 1),
        };
        hosts_of_block(self.service / BLOCK_SERVICES).start + slot
    }

    pub fn address(self) -> Ipv4Addr {
        match self.id {
            Id::Resident { .. } => host_address(self.host()),
            Id::Guest { .. } => GUEST_ADDRESS,
        }
    }
}

/// The three writes in the life of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Register,
    Drain,
    Deregister,
}

/// Returns the slots of the residents that are not in this list of a service.
pub fn absent_slots(ids: &[Id]) -> impl Iterator<Item = usize> + use<> {
    let mut is_present = [false; RESIDENTS];
    for id in ids {
        if let Id::Resident { slot } = id {
            is_present[*slot] = true;
        }
    }
    (0..RESIDENTS).filter(move |slot| !is_present[*slot])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_host_is_absent_from_the_services_of_its_block_and_no_guest_hides_it() {
        let fleet = Fleet { blocks: 2 };
        let lost = RESIDENTS + 7;
        let mut lists = vec![vec![Id::Guest { due_us: 7 }]; fleet.services()];
        for host in (0..fleet.hosts()).filter(|host| *host != lost) {
            for instance in residents_of_host(host) {
                assert_eq!(instance.host(), host);
                lists[instance.service].extend(Id::parse(instance.name().as_bytes()));
            }
        }

        for (service, ids) in lists.iter().enumerate() {
            let expected = if service < BLOCK_SERVICES { vec![] } else { vec![7] };
            assert_eq!(Vec::from_iter(absent_slots(ids)), expected);
        }
    }
}
