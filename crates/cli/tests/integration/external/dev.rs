//! `reeve dev --external` and `reeve dev --postgres`.
