name: Bug report
description: A program or the library does not do what the manual says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Issues are public. Never paste a key, a ticket, a recovery secret or a kubeconfig.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Give the commands that you ran, their output, and what you expected.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version and platform
      description: Give the output of `meshd --version`, `kubeinit --version` or `planet --version`, and the operating system.
    validations:
      required: true
  - type: textarea
    id: bugreport
    attributes:
      label: Diagnostics
      description: >
        Run `sudo meshd bugreport --anonymise` on each affected gateway, and attach the archives. The command sends nothing,
        copies no key, and replaces names and addresses. Read the files before you attach an archive.
        For a cluster, add the output of `kubeinit status`. For an experiment, add the experiment file.
