//! Endpoints for maintenance, which is a lock on one server with an owner. It is independent of the server's
//! downtime.

use serde_json::json;

use super::{
    group::{ApiError, Group, rpc},
    instance::key,
    lookup,
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
    settings::duration_ms,
};
use quorate_proto::v1 as pb;

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    Some(match (endpoint, &parts[..]) {
        ("begin-maintenance", [host, port, owner, reason]) => {
            begin(group, (host, port), (owner, reason), request.parameter("duration")).await
        }
        ("end-maintenance", [host, port]) => end_on_server(group, host, port).await,
        ("end-maintenance", [id]) => end_by_id(group, id).await,
        ("in-maintenance", [host, port]) => lock_of(group, host, port).await.and_then(|(address, lock)| {
            ApiResponse::done(
                lock.is_some().to_string(),
                if lock.is_some() { address } else { String::new() },
            )
        }),
        ("maintenance", []) => list(group).await,
        _ => return None,
    })
}

async fn locks(group: &dyn Group) -> Result<Vec<pb::ServerLock>, ApiError> {
    Ok(rpc(group, pb::GetSettingsRequest::default()).await?.locks)
}

/// Returns a server's address and its lock.
async fn lock_of(
    group: &dyn Group,
    host: &str,
    port: &str,
) -> Result<(String, Option<pb::ServerLock>), ApiError> {
    let address = lookup::server(group, host, port).await?.address().to_owned();
    let lock = locks(group).await?.into_iter().find(|lock| lock.address == address);
    Ok((address, lock))
}

async fn begin(
    group: &dyn Group,
    (host, port): (&str, &str),
    (by, why): (&str, &str),
    duration: &str,
) -> ApiResult {
    let for_ms = duration_ms(duration)?;
    let address = lookup::server(group, host, port).await?.address().to_owned();
    let (server, by, why) = (address.clone(), by.to_owned(), why.to_owned());
    let request = pb::SetServerLockRequest { server, for_ms, why, by, ..Default::default() };
    rpc(group, request).await?;
    ApiResponse::done(format!("Maintenance begun: {address}"), key(&address))
}

async fn end(group: &dyn Group, lock: pb::ServerLock) -> Result<(), ApiError> {
    rpc(group, pb::SetServerLockRequest { server: lock.address, lock: lock.id, ..Default::default() })
        .await
        .map(drop)
}

async fn end_on_server(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let (address, lock) = lock_of(group, host, port).await?;
    let Some(lock) = lock else {
        return ApiResponse::done(format!("{address} was not in maintenance"), key(&address));
    };
    end(group, lock).await?;
    ApiResponse::done(format!("Maintenance ended: {address}"), key(&address))
}

async fn end_by_id(group: &dyn Group, id: &str) -> ApiResult {
    let lock = locks(group).await?.into_iter().find(|lock| lock.id.to_string() == id);
    let lock = lock.ok_or_else(|| {
        ApiError::unknown(format!("there is no maintenance {id}; /api/maintenance lists them"))
    })?;
    let id = lock.id;
    end(group, lock).await?;
    ApiResponse::done(format!("Maintenance ended: {id}"), id)
}

async fn list(group: &dyn Group) -> ApiResult {
    let entries = locks(group).await?.into_iter().map(|lock| {
        let pause = lock.pause.unwrap_or_default();
        json!({ "MaintenanceId": lock.id, "Key": key(&lock.address), "IsActive": true, "Owner": pause.by, "Reason": pause.why })
    });
    ApiResponse::plain(entries.collect::<Vec<_>>())
}
