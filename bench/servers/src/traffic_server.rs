//! The files with which Traffic Server runs in a folder of its own.
use std::path::Path;
use std::{fs, io};

/// Prepares `folder` as `TS_RUNROOT`. `more_records` are lines for the end of `records.config`.
pub fn configure(
    folder: &Path,
    workers: usize,
    cache_bytes: u64,
    remap: &str,
    more_records: &str,
) -> io::Result<()> {
    let root = folder.display();
    let etc = folder.join("etc");
    fs::create_dir(&etc)?;
    for file in fs::read_dir("/etc/trafficserver")?.flatten().filter(|file| file.path().is_file()) {
        fs::copy(file.path(), etc.join(file.file_name()))?;
    }
    let records = include_str!("../engines/trafficserver/records.config");
    let records = records.replace("WORKERS", &workers.to_string()) + more_records;
    fs::write(etc.join("records.config"), records)?;
    fs::write(etc.join("remap.config"), remap)?;
    fs::write(etc.join("storage.config"), format!("{root} {cache_bytes}\n"))?;
    let places = format!(
        "prefix: /usr\nexec_prefix: /usr\nbindir: /usr/bin\nsbindir: /usr/sbin\nincludedir: /usr/include\nlibdir: /usr/lib\n\
         libexecdir: /usr/lib/trafficserver/modules\nsysconfdir: {root}/etc\ndatadir: {root}\nlocalstatedir: {root}\n\
         runtimedir: {root}\nlogdir: {root}\ncachedir: {root}\n"
    );
    fs::write(folder.join("runroot.yaml"), places)
}
