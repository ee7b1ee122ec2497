//! Maven, with a repository of static files.
use super::site::Site;
use crate::clients::are_there;

/// Before 3.9, Maven asks for plexus-utils beside every extension.
const ARTIFACT: &str = r#"
demo=maven2/com/example/demo plexus=maven2/org/codehaus/plexus/plexus-utils/1.1
mkdir -p $demo/1.0 $plexus empty
python3 -m zipfile -c $demo/1.0/demo-1.0.jar "$PAYLOAD"
python3 -m zipfile -c $plexus/plexus-utils-1.1.jar empty
name='<groupId>com.example</groupId><artifactId>demo</artifactId>'
echo "<project><modelVersion>4.0.0</modelVersion>$name<version>1.0</version></project>" > $demo/1.0/demo-1.0.pom
for file in $(find maven2 -type f); do sha1sum $file | cut -c -40 > $file.sha1; done
"#;

/// An extension is fetched without any plugin. Java ignores `HOME` and the variables for proxies, so the mirror is of all repositories.
const MVN: &str = r#"
mirror="<mirror><id>straightway</id><mirrorOf>*</mirrorOf><url>http://$NODE/maven/</url></mirror>"
echo "<settings><mirrors>$mirror</mirrors></settings>" > settings.xml
cat > pom.xml <<END
<project>
  <modelVersion>4.0.0</modelVersion><groupId>g</groupId><artifactId>a</artifactId><version>1</version><packaging>pom</packaging>
  <build><extensions>
    <extension><groupId>com.example</groupId><artifactId>demo</artifactId><version>1.0</version></extension>
  </extensions></build>
</project>
END
export MAVEN_SKIP_RC=1 MAVEN_OPTS="-XX:TieredStopAtLevel=1 -Duser.home=$HOME"
mvn -B -q --strict-checksums -s settings.xml -gs settings.xml validate
python3 -m zipfile -e .m2/repository/com/example/demo/1.0/demo-1.0.jar .
mv payload.bin got
"#;

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn maven_fetches_an_artifact() {
    if !are_there(&["mvn", "python3"]) {
        return;
    }
    let site = Site::new();
    let server = site.static_server();
    site.fill(&server, ARTIFACT);
    site.mirror("maven", "/maven2/", vec![server]).serves(MVN);
}
