# Founds a mesh and joins all gateways of the inventory. A second run changes nothing.
#
#     ansible-playbook -i inventory.yml --become mesh.yml
- name: Install meshd
  hosts: gateways
  gather_facts: false
  tasks:
    - name: Install the package
      ansible.builtin.apt:
        deb: "{{ mesh_deb }}"
      when: mesh_deb is defined

- name: Found the mesh
  hosts: gateways
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - when: inventory_hostname == mesh_founder
      block:
        - name: Ask whether the first gateway runs already
          ansible.builtin.command: meshd status
          register: status
          changed_when: false
          failed_when: false
          check_mode: false
        # meshd init prints the recovery secret only once.
        - name: Prove that mesh_recovery_file can be written
          ansible.builtin.shell: |
            set -e
            file={{ mesh_recovery_file | expanduser | quote }}
            if [ -e "$file" ]; then cat "$file" >/dev/null; : >>"$file"; fi
            probe=$(mktemp "$file.XXXXXX")
            trap 'rm "$probe"' EXIT
            echo probe >"$probe"
          delegate_to: localhost
          become: false
          when: status.rc != 0
          changed_when: false
          check_mode: false
        - name: Create the root CA and the first gateway
          ansible.builtin.command: >-
            meshd init --if-missing --mesh {{ mesh_name }} --site {{ mesh_site }} --gateway {{ inventory_hostname }}
            --prefix {{ mesh_prefixes | join(' --prefix ') }}
          register: init
          changed_when: init.rc == 0 and not init.stdout.startswith('already founded')
          failed_when: false # the next task shows the error, which has no secret
          no_log: true
        - name: Report why the mesh was not founded
          ansible.builtin.fail:
            msg: "{{ init.stderr | default(init.msg) }}"
          when: init.rc != 0
        - name: Save the recovery secret on this machine
          ansible.builtin.copy:
            content: "{{ init.stdout }}\n"
            dest: "{{ mesh_recovery_file }}"
            mode: "0600"
            backup: true
          delegate_to: localhost
          become: false
          when: init is changed
          no_log: true
        - name: Start the first gateway
          ansible.builtin.systemd: {name: meshd, enabled: true, state: started}

- name: Join the other gateways
  hosts: gateways
  gather_facts: false
  tasks:
    - when: inventory_hostname != mesh_founder
      block:
        - name: Read the public key of the gateway
          ansible.builtin.command: meshd key
          register: key
          changed_when: false
        # Only the machine with that key can use the ticket, so the ticket may appear in a log.
        - name: Make a ticket unless the gateway is a member
          ansible.builtin.command: >-
            meshd ticket --if-missing --site {{ mesh_site }} --gateway {{ inventory_hostname }} --for {{ key.stdout }}
            --prefix {{ mesh_prefixes | join(' --prefix ') }}
          delegate_to: "{{ mesh_founder }}"
          register: ticket
          changed_when: ticket.stdout != ''
        - name: Join
          ansible.builtin.command:
            cmd: meshd join -
            stdin: "{{ ticket.stdout }}"
          when: ticket is changed
        - name: Start the gateway
          ansible.builtin.systemd: {name: meshd, enabled: true, state: started}

- name: Grant prefixes and roles, and set the ACL
  hosts: gateways
  gather_facts: false
  module_defaults:
    ansible.builtin.command: {removes: /} # makes --check report a command as a change instead of skipping it
  vars:
    member: "{{ (grants.stdout | from_json).members | selectattr('gateway', '==', inventory_hostname) | last }}"
    # Prefixes are only added, because other programs, such as kubeinit, add some too.
    held: >-
      {{ ['--relay'] * (member.relay | default(false) | int) + ['--exit'] * (member.exit | default(false) | int)
         + member.domains | default([]) | map('regex_replace', '^', '--domain=') | list }}
    wanted: >-
      {{ ['--relay'] * (mesh_relay | default(false) | int) + ['--exit'] * (mesh_exit | default(false) | int)
         + mesh_domains | default([]) | map('lower') | map('regex_replace', '^(.*?)[.]?$', '--domain=\1') | list }}
    missing: "{{ mesh_prefixes | difference(member.prefixes) + wanted | difference(held) }}"
  tasks:
    - name: Wait until the founder reaches every gateway
      ansible.builtin.command: meshd ping {{ inventory_hostname }} --count 1
      delegate_to: "{{ mesh_founder }}"
      when: inventory_hostname != mesh_founder and not ansible_check_mode
      register: ping
      until: ping.rc == 0
      retries: 20
      delay: 1
      changed_when: false
    - name: List the members
      ansible.builtin.command: meshd grants --json
      delegate_to: "{{ mesh_founder }}"
      run_once: true
      register: grants
      changed_when: false
      failed_when: grants.rc != 0 and not ansible_check_mode
      check_mode: false
    - when: ansible_check_mode and (grants.rc != 0 or inventory_hostname not in (grants.stdout | from_json).members | map(attribute='gateway'))
      block:
        - name: Report a gateway that is not a running member yet
          ansible.builtin.debug: {msg: The gateway would be started as a member and get its roles.}
          changed_when: true
        - ansible.builtin.meta: end_host
    - name: Withdraw the roles that the inventory does not have
      ansible.builtin.command: meshd grants release --yes {{ inventory_hostname }} {{ held | difference(wanted) | join(' ') }}
      delegate_to: "{{ mesh_founder }}"
      when: held | difference(wanted) | length > 0
    - name: Grant the missing prefixes and roles
      ansible.builtin.command: meshd grants add {{ inventory_hostname }} {{ missing | join(' ') }}
      delegate_to: "{{ mesh_founder }}"
      when: missing | length > 0
      register: added
      changed_when: "'had that already' not in added.stdout"
    - name: Appoint the issuers
      ansible.builtin.command: meshd issuer add --yes {{ inventory_hostname }}
      delegate_to: "{{ mesh_founder }}"
      throttle: 1
      when: mesh_issuer | default(false) and not member.issuer | default(false)
    - when: mesh_policy is defined and inventory_hostname == mesh_founder
      block:
        - name: Read the ACL
          ansible.builtin.command: meshd policy show --json
          register: policy
          changed_when: false
          check_mode: false
        # An interrupted run leaves the ACL unconfirmed.
        - when: (policy.stdout | from_json).text | trim != mesh_policy | trim or (policy.stdout | from_json).unconfirmed | default(false)
          block:
            - name: Set the ACL, with a rollback
              ansible.builtin.command:
                cmd: meshd policy set - --yes --confirm-within 5m
                stdin: "{{ mesh_policy }}"
                stdin_add_newline: false
            - name: Wait until every gateway enforces the ACL
              ansible.builtin.command: meshd policy show --json
              register: enforced
              until: enforced.rc == 0 and not (enforced.stdout | from_json).behind | default([]) | intersect(groups.gateways)
              retries: 30
              delay: 1
              when: not ansible_check_mode
              changed_when: false
            - name: Reach every gateway again, also outside --limit
              ansible.builtin.ping:
              delegate_to: "{{ item }}"
              loop: "{{ groups.gateways }}"
              timeout: 60
            - name: Confirm the ACL
              ansible.builtin.command: meshd policy confirm
