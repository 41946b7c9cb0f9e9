# One host at a time; a host whose new release fails gets the old one back, and the play fails.
- name: Roll the service, one host at a time
  hosts: web
  serial: 1
  gather_facts: false
  connection: local
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    balancer: "{{ lookup('env', 'BALANCER') }}"
    ctl: "{{ lookup('env', 'CTL') }}"
    release: "{{ lookup('env', 'RELEASE') }}"
    me: { host: "{{ inventory_hostname }}", address: "{{ ip }}:{{ port }}" }
  tasks:
    - name: Note the old release
      ansible.builtin.stat: { path: "{{ dir }}/current" }
      register: old
    - block:
        - name: Leave the balancer
          ansible.builtin.uri: { url: "{{ balancer }}/deregister", method: POST, body_format: json, body: "{{ me }}" }
          delegate_to: localhost
        - name: Wait until it has drained
          ansible.builtin.uri: { url: "{{ balancer }}/describe", method: POST, body_format: json, body: "{{ me }}" }
          delegate_to: localhost
          register: standing
          until: standing.json.state == "absent"
          retries: 60
          delay: 1
        - name: Stop
          ansible.builtin.command: "{{ ctl }} stop {{ dir }}"
        - name: Switch the release
          ansible.builtin.file: { src: "{{ release }}", dest: "{{ dir }}/current", state: link }
        - name: Start
          ansible.builtin.command: "{{ ctl }} start {{ dir }}"
        - name: Wait until it is healthy
          ansible.builtin.uri: { url: "http://{{ ip }}:{{ port }}/healthz" }
          register: health
          until: health.status == 200
          retries: 10
          delay: 1
      rescue:
        - name: Stop the new release
          ansible.builtin.command: "{{ ctl }} stop {{ dir }}"
        - name: Take the old release back
          ansible.builtin.file: { src: "{{ old.stat.lnk_source }}", dest: "{{ dir }}/current", state: link }
        - name: Start the old release
          ansible.builtin.command: "{{ ctl }} start {{ dir }}"
        - name: Wait until the old release is healthy
          ansible.builtin.uri: { url: "http://{{ ip }}:{{ port }}/healthz" }
          register: health
          until: health.status == 200
          retries: 10
          delay: 1
        - name: Remember that it failed
          ansible.builtin.set_fact: { failed_here: true }
    - name: Join the balancer
      ansible.builtin.uri: { url: "{{ balancer }}/register", method: POST, body_format: json, body: "{{ me }}" }
      delegate_to: localhost
    - name: Wait until it is in service
      ansible.builtin.uri: { url: "{{ balancer }}/describe", method: POST, body_format: json, body: "{{ me }}" }
      delegate_to: localhost
      register: standing
      until: standing.json.state == "in_service"
      retries: 60
      delay: 1
    - name: Stop the rollout
      ansible.builtin.fail: { msg: "{{ release }} did not get healthy on {{ inventory_hostname }}" }
      when: failed_here | default(false)
    - name: Soak
      ansible.builtin.pause: { seconds: 1 }
