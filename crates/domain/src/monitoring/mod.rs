//! What is wrong, and how busy the fleet is: alerts, health and the history of load.

pub mod alert;
pub mod alert_rules;
pub mod health;
pub mod history;
pub mod redact;
pub mod top_tenants;
