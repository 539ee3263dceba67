# The SLSA v1 provenance of a run of the workflow, from the variables that GitHub Actions sets.
def variable($name): env[$name] // error("\($name) is not set");

"https://github.com/\(variable("GITHUB_REPOSITORY"))" as $repository
| variable("GITHUB_REF") as $ref
| ".github/workflows/release.yml" as $path
| {
  buildDefinition: {
    buildType: "https://actions.github.io/buildtypes/workflow/v1",
    externalParameters: {workflow: {$repository, $ref, $path}},
    resolvedDependencies: [{uri: "git+\($repository)@\($ref)", digest: {gitCommit: $revision}}]
  },
  runDetails: {
    builder: {id: "\($repository)/\($path)@\($ref)"},
    metadata: {invocationId: "\($repository)/actions/runs/\(variable("GITHUB_RUN_ID"))/attempts/\(variable("GITHUB_RUN_ATTEMPT"))"}
  }
}
