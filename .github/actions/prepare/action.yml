name: Prepare
description: Installs what the tests need beyond GitHub's Ubuntu, which has git, C and C++ compilers, rustup, Node.js, a JDK, conda and Chromium.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.11"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.26"
        cache: false
    # The tests get Valkey and other programs with it.
    - name: Install micromamba
      shell: bash
      run: |
        "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/tools" --override-channels --channel conda-forge micromamba
        sudo install "$RUNNER_TEMP/tools/bin/micromamba" /usr/local/bin
    # The release and the components that rust-toolchain.toml names.
    - run: rustup toolchain install
      shell: bash
    # Ubuntu keeps unprivileged users from the namespaces that tests run nodes in.
    - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
