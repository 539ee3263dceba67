name: Prepare
description: Installs what the tests need beyond GitHub's Ubuntu, which has git, rustup, conda and Chromium.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    # The tests get Valkey and other programs with it.
    - name: Install micromamba
      shell: bash
      run: |
        "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/tools" --override-channels --channel conda-forge micromamba
        sudo install "$RUNNER_TEMP/tools/bin/micromamba" /usr/local/bin
    # Ubuntu's are older.
    - name: Install GCC and Maven
      shell: bash
      working-directory: ${{ runner.temp }}
      run: |
        micromamba create --yes --quiet --prefix "$PWD/gcc" --override-channels --channel conda-forge gcc=16 gxx=16
        # A static PIE with an rpath crashes as it starts.
        sed -i 's/%{!static:-rpath [^}]*}/%{!static-pie:&}/' gcc/lib/gcc/*/*/conda.specs
        # With this sysroot they find the headers and libraries of Ubuntu's packages.
        for compiler in cc c++ gcc g++; do
          printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$PWD/gcc/bin/$compiler" | sudo install /dev/stdin "/usr/local/bin/$compiler"
        done
        mvn --batch-mode --quiet dependency:copy -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DoutputDirectory=.
        tar --extract --file apache-maven-*.tar.gz
        sudo ln --symbolic --force "$PWD"/apache-maven-*/bin/mvn /usr/local/bin
    # The release and the components that rust-toolchain.toml names.
    - run: rustup toolchain install
      shell: bash
    # Ubuntu keeps unprivileged users from the namespaces that tests run nodes in.
    - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
