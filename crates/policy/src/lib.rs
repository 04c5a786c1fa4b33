//! Access policies in Cedar. No other crate links Cedar.
