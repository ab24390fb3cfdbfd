blank_issues_enabled: true
contact_links:
  - name: Troubleshooting
    url: https://github.com/planetmesh/planetmesh/blob/main/docs/troubleshooting.md
    about: meshd doctor prints the cause and the fix of many problems.
  - name: Report a vulnerability
    url: https://github.com/planetmesh/planetmesh/security/policy
    about: Report vulnerabilities in private, not in an issue.
