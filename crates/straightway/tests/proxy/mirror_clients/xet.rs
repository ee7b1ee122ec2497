//! The hub's client with `hf_xet`, for a file that the node offers by Xet.
use super::hub::hub;
use super::site::Site;
use crate::clients::are_there;

/// With the lower limit, the client refuses the file without Xet.
const DOWNLOAD: &str = r#"
export HF_ENDPOINT=http://$NODE/huggingface HF_HUB_DISABLE_TELEMETRY=1
"$(dirname "$(command -v hf)")/python" - <<'END'
import shutil, huggingface_hub, huggingface_hub.constants
huggingface_hub.constants.MAX_HTTP_DOWNLOAD_SIZE = 1000
shutil.copy(huggingface_hub.hf_hub_download("acme/demo", "model.safetensors"), "got")
END
"#;

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn hf_downloads_a_file_by_xet() {
    if !are_there(&["hf"]) {
        return;
    }
    let site = Site::new();
    let storage = site.static_server();
    site.fill(&storage, r#"cp "$PAYLOAD" model.safetensors"#);
    let hub = hub(site.files(), &storage);
    let route = format!(
        "[[route]]\nmirror = 'huggingface'\norigin = '{}'\nallow_hosts = ['{}']\nttl = '0s'\nxet_from = '1KiB'",
        hub.url(),
        storage.address()
    );
    site.route(&route, vec![hub, storage]).serves(DOWNLOAD);
}
