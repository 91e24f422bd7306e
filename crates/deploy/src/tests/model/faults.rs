//! The faults that pass. Lasting losses are changes of the operator, because they need an edit or a decision.

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::world::{Host, TICK, World};

impl World {
    /// Begins a fault on one of the machines, or ends those of a machine.
    pub(super) fn disturb(&mut self) {
        let active = self.machines.iter().filter(|(_, own)| own.restarts.is_some() || own.disk.is_none());
        let hosts: Vec<Host> = active.map(|(host, _)| *host).collect();
        let Some(&host) = hosts.choose(&mut self.rng) else { return };
        let kind = self.rng.random_range(0..8);
        let machine = self.machine(host);
        let text = match kind {
            0 => {
                (machine.is_off, machine.process) = (true, None);
                "loses its power"
            }
            1 => {
                (machine.is_isolated, machine.refuses_ssh) = (true, true);
                "is cut off"
            }
            2 => {
                machine.is_isolated = true;
                "loses its peers"
            }
            3 => {
                machine.refuses_ssh = true;
                "refuses ssh"
            }
            4 => {
                machine.is_broken = true;
                "cannot start its member any more"
            }
            5 => {
                machine.process = None;
                "has a crash of its member"
            }
            _ => {
                self.repair(host);
                "is repaired"
            }
        };
        self.note(&format!("fault: host {host} {text}"));
        self.pass(TICK);
    }

    fn repair(&mut self, host: Host) {
        let machine = self.machine(host);
        (machine.is_off, machine.is_isolated, machine.refuses_ssh, machine.is_broken) =
            (false, false, false, false);
    }

    pub(super) fn end_faults(&mut self) {
        self.note("all faults end");
        for host in self.machines.keys().copied().collect::<Vec<_>>() {
            self.repair(host);
        }
    }
}
