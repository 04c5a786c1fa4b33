//! The sample request of each RPC, from the table in `tests/invalid-input/src/table`.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use reeve_invalid_input::table::{FleetValues, RpcSpec, rpc_specs};
use reeve_proto::Rpc;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(reeve_proto::DESCRIPTORS).unwrap());
static TABLE: LazyLock<Vec<RpcSpec>> = LazyLock::new(|| rpc_specs(&FleetValues::placeholders()));

/// The name of an RPC, such as `TenantService/CreateTenant`.
pub(super) fn name(rpc: Rpc) -> &'static str {
    rpc.path().trim_start_matches("/reeve.v1.")
}

pub(super) fn request_type(rpc: Rpc) -> MessageDescriptor {
    let (service, method) = rpc.path()[1..].split_once('/').unwrap();
    let service = POOL.get_service_by_name(service).unwrap();
    let found = service.methods().find(|known| known.name() == method);
    found.unwrap().input()
}

/// The sample in protobuf's JSON form, if the table has one.
pub(super) fn json(rpc: Rpc) -> Option<&'static serde_json::Value> {
    TABLE.iter().find(|spec| spec.rpc() == name(rpc)).map(|spec| &spec.base)
}

/// The sample as a message, with a new request id if the RPC takes one.
pub(super) fn message(rpc: Rpc) -> Option<DynamicMessage> {
    let message = DynamicMessage::deserialize(request_type(rpc), json(rpc)?);
    let mut message = message.unwrap_or_else(|error| panic!("the sample of {}: {error}", name(rpc)));
    let _ = message.try_set_field_by_name("request_id", prost_reflect::Value::String(super::id()));
    Some(message)
}
