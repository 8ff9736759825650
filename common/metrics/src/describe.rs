//! The documentation of a metric.

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// The full name, including the prefix.
    pub name: String,
    pub kind: Kind,
    /// The name of the metric's label, if it has one.
    pub label: Option<&'static str>,
    /// The help text.
    pub what: &'static str,
    /// The operator's question that the metric answers.
    pub question: &'static str,
}

impl Description {
    /// Returns the names of the series that the metric exports.
    pub fn series(&self) -> Vec<String> {
        match self.kind {
            Kind::Counter | Kind::Gauge => vec![self.name.clone()],
            Kind::Histogram => ["bucket", "sum", "count"]
                .map(|part| format!("{}_{part}", self.name))
                .into(),
        }
    }
}
