# ansible-playbook -i 192.0.2.1,192.0.2.2,192.0.2.3 -e package=./tulle.deb playbook.yaml
#
# The package is a .deb or an .rpm file. If the hosts differ, set "package" for each in the inventory instead.
# The first host starts the cluster, and the others join it. If you replace the first host, list another one first.
# Remove a revoked host from the inventory, or it receives the new password.
- name: Build a tulle cluster
  hosts: all
  become: true
  gather_facts: false
  vars:
    first: "{{ groups['all'][0] }}"
    first_address: "{{ hostvars[first].ansible_host | default(first) }}"
    format: "{{ package | splitext | last }}"
  tasks:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ package }}"
        dest: /var/cache/tulle{{ format }}
        mode: "0644"

    - name: Install or upgrade it with apt, one host at a time
      ansible.builtin.apt:
        deb: /var/cache/tulle.deb
      when: format == ".deb"
      throttle: 1

    - name: Install or upgrade it with dnf, one host at a time
      ansible.builtin.dnf:
        name: /var/cache/tulle.rpm
        disable_gpg_check: true # as with apt, the file that you supply is trusted
      when: format == ".rpm"
      throttle: 1

    - name: Set the options of each host
      ansible.builtin.command: tulle set --json --metrics-addr 127.0.0.1:6782
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).modified
      throttle: 1

    - name: Start the cluster
      ansible.builtin.command: tulle init --if-needed --json --ipalloc-range 10.200.0.0/16
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).modified
      delegate_to: "{{ first }}"
      run_once: true

    - name: Read its current password
      ansible.builtin.slurp:
        src: /var/lib/tulle/password
      register: password
      delegate_to: "{{ first }}"
      run_once: true
      no_log: true

    - name: Add the other hosts
      when: inventory_hostname != first
      block:
        - name: Join the cluster
          ansible.builtin.command:
            argv: [tulle, join, --if-needed, --json, --password-file, "-", "{{ first_address }}"]
            stdin: "{{ password.content | b64decode }}"
          register: result
          changed_when: result.rc == 0 and (result.stdout | from_json).modified
          no_log: true
      rescue:
        - name: Show the error that no_log hides
          ansible.builtin.fail:
            msg: "{{ result.stderr }}"

    - name: Create a network
      ansible.builtin.command: tulle network create --if-needed --json --default-deny shop
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).modified
      run_once: true
