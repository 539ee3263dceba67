# Turns lines of `cargo tree`, "NAME vVERSION|LICENSE|", into a CycloneDX document.
# Our own crates have a path after the version, and do not match.
def library($type; $name; $version; $license): {
  type: "library", $name, $version,
  purl: "pkg:\($type)/\($name)@\($version | @uri)",
  licenses: [{expression: ($license | gsub(" */ *"; " OR "))}]
};

{
  bomFormat: "CycloneDX",
  specVersion: "1.5",
  version: 1,
  metadata: {component: {type: "application", $name, $version, hashes: [{alg: "SHA-256", content: $sha256}]}},
  components: [
    (inputs | capture("^(?<name>\\S+) v(?<version>[^ |]+)\\|(?<license>[^|]+)") | library("cargo"; .name; .version; .license)),
    library("generic"; "rust-std"; $rust; "MIT OR Apache-2.0"),
    library("deb/debian"; "glibc"; $glibc; "LGPL-2.1-or-later")
  ] | unique
}
