//! go, with a module proxy of static files.
use super::site::Site;
use crate::clients::are_there;

/// go refuses an archive that has entries for folders outside the module.
pub(super) const MODULE: &str = r#"
mkdir -p demo.example/demo/@v
cd demo.example/demo/@v
echo v1.0.0 > list
echo '{"Version": "v1.0.0", "Time": "2024-01-01T00:00:00Z"}' > v1.0.0.info
echo 'module demo.example/demo' > v1.0.0.mod
python3 - <<END
import zipfile
with zipfile.ZipFile('v1.0.0.zip', 'w') as module:
    module.write('v1.0.0.mod', 'demo.example/demo@v1.0.0/go.mod')
    module.write('$PAYLOAD', 'demo.example/demo@v1.0.0/payload.bin')
END
"#;

/// Without `-modcacherw`, only root could remove the home.
pub(super) const GO: &str = "
export GOSUMDB=off GOTOOLCHAIN=local GOENV=off GOFLAGS=-modcacherw GOPATH=$HOME/go
echo 'module user' > go.mod
go get demo.example/demo@latest
cp go/pkg/mod/demo.example/demo@v1.0.0/payload.bin got
";

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn go_gets_a_module() {
    if !are_there(&["go", "python3"]) {
        return;
    }
    let site = Site::new();
    let server = site.static_server();
    site.fill(&server, MODULE);
    site.mirror("go", "", vec![server]).serves(&["export GOPROXY=http://$NODE/go", GO].concat());
}
