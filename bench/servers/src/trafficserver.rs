//! Traffic Server in a folder of its own, with the settings of `engines/trafficserver`.
use std::fs;
use std::path::Path;
use std::process::Child;

use crate::processes::pinned;

/// Starts it on a port, to which `:ssl` may be added if `root` has `cert.pem` and `key.pem`. `remap`: the lines of its remap.config.
pub fn start(root: &Path, port: &str, remap: &str, storage_mib: u32) -> Child {
    let conf = root.join("ats");
    fs::create_dir_all(&conf).expect("a folder");
    for file in fs::read_dir("/etc/trafficserver").expect("installed") {
        let path = file.expect("a file").path();
        if path.is_file() {
            fs::copy(&path, conf.join(path.file_name().expect("a name"))).expect("copied");
        }
    }
    let records = include_str!("../engines/trafficserver/records.config").replace("PORT", port);
    fs::write(conf.join("records.config"), records).expect("written");
    fs::write(conf.join("remap.config"), remap).expect("written");
    if root.join("cert.pem").exists() {
        let root = root.display();
        let line = format!("dest_ip=* ssl_cert_name={root}/cert.pem ssl_key_name={root}/key.pem\n");
        fs::write(conf.join("ssl_multicert.config"), line).expect("written");
    }
    let place = |name: &str| {
        let folder = root.join(format!("ats-{name}"));
        fs::create_dir_all(&folder).expect("a folder");
        folder.display().to_string()
    };
    let (run, log, cache) = (place("run"), place("log"), place("cache"));
    fs::write(conf.join("storage.config"), format!("{cache} {storage_mib}M\n")).expect("written");
    let runroot = format!(
        "prefix: /usr\nexec_prefix: /usr\nbindir: /usr/bin\nsbindir: /usr/sbin\nsysconfdir: {}\ndatadir: {cache}\n\
         includedir: /usr/include\nlibdir: /usr/lib\nlibexecdir: /usr/lib/trafficserver/modules\nlocalstatedir: {run}\n\
         runtimedir: {run}\nlogdir: {log}\nmandir: /usr/share/man\ninfodir: /usr/share/info\ncachedir: {cache}\n",
        conf.display()
    );
    fs::write(root.join("runroot.yaml"), runroot).expect("written");
    pinned("traffic_server").env("TS_RUNROOT", root).spawn().expect("traffic_server")
}
