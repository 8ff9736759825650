//! The standard process metrics from Prometheus's "Writing client libraries".

use crate::{Description, Error, Kind, MetricRegistry};
use prometheus::process_collector::ProcessCollector;

/// The name, type, help text and question of each metric that `ProcessCollector` exports.
const PROCESS: [(&str, Kind, &str, &str); 7] = [
    (
        "process_cpu_seconds_total",
        Kind::Counter,
        "CPU time of the process.",
        "Does the server need more CPUs?",
    ),
    (
        "process_resident_memory_bytes",
        Kind::Gauge,
        "Resident memory of the process.",
        "Is the process at risk of an OOM kill?",
    ),
    (
        "process_virtual_memory_bytes",
        Kind::Gauge,
        "Virtual memory of the process.",
        "Is the process near an address space limit?",
    ),
    (
        "process_open_fds",
        Kind::Gauge,
        "Open files and connections.",
        "Do connections leak?",
    ),
    (
        "process_max_fds",
        Kind::Gauge,
        "Limit on open file descriptors.",
        "Will connections be refused?",
    ),
    (
        "process_threads",
        Kind::Gauge,
        "Threads of the process.",
        "Do threads leak?",
    ),
    (
        "process_start_time_seconds",
        Kind::Gauge,
        "Start time of the process, in seconds since the Unix epoch.",
        "Was it restarted?",
    ),
];

impl MetricRegistry {
    /// Registers the CPU, memory, file descriptor and thread metrics of this process.
    pub fn add_process(&self) -> Result<(), Error> {
        self.registry
            .register(Box::new(ProcessCollector::for_self()))?;
        let described = PROCESS.map(|(name, kind, what, question)| Description {
            name: name.into(),
            kind,
            label: None,
            what,
            question,
        });
        self.described.lock().extend(described);
        Ok(())
    }
}
