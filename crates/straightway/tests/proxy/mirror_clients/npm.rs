//! npm and pnpm, with Verdaccio.
use super::site::{Mirror, Site};
use crate::clients::are_there;

const VERDACCIO: &str = "
cat > config.yaml <<'END'
storage: ./storage
auth: { htpasswd: { file: ./htpasswd } }
uplinks: {}
packages: { '**': { access: $all, publish: $all } }
web: { enable: false }
END
exec verdaccio --config ./config.yaml --listen 127.0.0.1:$PORT
";

/// npm publishes nothing without a token, although this server needs none.
const PUBLISH: &str = r#"
mkdir demo
cp "$PAYLOAD" demo
echo '{"name": "@acme/demo", "version": "1.0.0"}' > demo/package.json
echo "//$SERVER/:_authToken=unused" > .npmrc
npm publish --registry http://$SERVER/ --globalconfig none --no-update-notifier ./demo
"#;

const NPM: &str = "
export npm_config_registry=http://$NODE/npm/
echo '{}' > package.json
npm install --globalconfig none --no-audit --no-fund --no-update-notifier --fetch-retries 0 @acme/demo
cp node_modules/@acme/demo/payload.bin got
";

const PNPM: &str = "
echo '{}' > package.json
pnpm add --registry http://$NODE/npm/ --config.fetch-retries=0 --config.update-notifier=false @acme/demo
cp node_modules/@acme/demo/payload.bin got
";

/// A newer version with two optional dependencies, of which one is for another system.
const PUBLISH_OPTIONAL: &str = r#"
mkdir native foreign
echo '{"name": "@acme/native", "version": "1.0.0", "os": ["!aix"]}' > native/package.json
echo '{"name": "@acme/foreign", "version": "1.0.0", "os": ["aix"]}' > foreign/package.json
echo '{"name": "@acme/demo", "version": "1.1.0", "optionalDependencies": {"@acme/native": "1", "@acme/foreign": "1"}}' > demo/package.json
for package in native foreign demo; do
    npm publish --registry http://$SERVER/ --globalconfig none --no-update-notifier ./$package
done
"#;

/// npm goes on after a 5xx for an optional dependency, but by default only after a minute of retries.
const NO_SERVER_ERROR: &str = "
test -d node_modules/@acme/native
test ! -d node_modules/@acme/foreign
grep -E 'fetch GET (200|404) .*foreign' .npm/_logs/*
if grep 'fetch GET 5' .npm/_logs/*; then exit 1; fi
";

fn start(site: &Site) -> Mirror<'_> {
    let server = site.real_server(VERDACCIO);
    site.fill(&server, PUBLISH);
    site.mirror("npm", "", vec![server])
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn npm_installs_from_verdaccio() {
    if !are_there(&["npm", "verdaccio"]) {
        return;
    }
    start(&Site::new()).serves(NPM);
    start(&Site::new()).serves_after_warm("npm:@acme/demo", NPM);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn pnpm_installs_from_verdaccio() {
    if are_there(&["pnpm", "npm", "verdaccio"]) {
        start(&Site::new()).serves(PNPM);
        start(&Site::new()).serves_after(NPM, PNPM);
        start(&Site::new()).serves_after(PNPM, NPM);
        // pnpm then asks for `NAME/latest`, which npm has left in no cache.
        let at_any_age = format!("export pnpm_config_minimum_release_age=0{PNPM}");
        start(&Site::new()).serves_after(NPM, &at_any_age);
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn npm_skips_an_optional_dependency_for_another_system_at_both_sites() {
    if !are_there(&["npm", "verdaccio"]) {
        return;
    }
    let site = Site::new();
    let server = site.real_server(VERDACCIO);
    site.fill(&server, &[PUBLISH, PUBLISH_OPTIONAL].concat());
    site.mirror("npm", "", vec![server]).serves_at_both_sites(&[NPM, NO_SERVER_ERROR].concat());
}
