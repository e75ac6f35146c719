name: Bug report
description: Report a wrong result, a crash, or an unintended difference from Docker Swarm
body:
  - type: markdown
    attributes:
      value: >
        Report a vulnerability privately, as `SECURITY.md` describes. Remove join tokens, unlock keys, passwords and the
        data of secrets from everything that you paste.
  - type: textarea
    id: steps
    attributes:
      label: Steps
      description: The commands that you ran, and the smallest Compose file that shows the problem.
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: Result
      description: What happened, with the complete error message, and what you expected.
    validations:
      required: true
  - type: textarea
    id: versions
    attributes:
      label: Versions
      description: The output of `swarmlite version` and `swarmlite node ls`, and the Linux distribution of the nodes.
      render: text
    validations:
      required: true
  - type: textarea
    id: bundle
    attributes:
      label: Debug bundle
      description: >
        Run `swarmlite debug bundle`, review the file, and attach it here. It replaces the output of `doctor` and the
        logs below. It omits secrets, but contains host names, addresses, user names, and the names of objects and images.
  - type: textarea
    id: diagnosis
    attributes:
      label: Diagnosis
      description: The output of `swarmlite doctor`, and of `swarmlite service why SERVICE` if a service is affected.
      render: text
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: The output of `journalctl --unit 'swarmlite*' --since -10min` on the affected node.
      render: text
