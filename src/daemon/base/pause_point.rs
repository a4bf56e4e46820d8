//! Named points at which the chaos harness can suspend a recovery, with `QUORATE_PAUSE=<step>:<before|after>`
//! and `QUORATE_PAUSE_DIR`. They exist only in builds with debug assertions.

/// If the environment names this point, waits until the file `continue` appears in `QUORATE_PAUSE_DIR`.
#[cfg(debug_assertions)]
pub async fn hold(node: u64, step: &str, when: &str) {
    let (Ok(wanted), Ok(dir)) = (std::env::var("QUORATE_PAUSE"), std::env::var("QUORATE_PAUSE_DIR")) else {
        return;
    };
    let dir = std::path::PathBuf::from(dir);
    if wanted != format!("{step}:{when}") || dir.join("continue").exists() {
        return;
    }
    if let Err(error) = std::fs::write(dir.join(format!("node-{node}")), &wanted) {
        tracing::error!(%error, "cannot write the pause point's file in QUORATE_PAUSE_DIR");
        return;
    }
    tracing::warn!(wanted, "the recovery is waiting at the pause point set by QUORATE_PAUSE");
    while !dir.join("continue").exists() {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// Does nothing in a release build.
#[cfg(not(debug_assertions))]
pub async fn hold(_node: u64, _step: &str, _when: &str) {}
