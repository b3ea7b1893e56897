package labtest

import "fmt"

// twoServers has two services at one port, which serve the page that a job has written. The argument is the hypervisor.
const twoServers = `name: site
x-blixard: {hypervisor: %s, default_memory: 64m, size: 256MiB}
x-common: &common {image: "busybox:1", volumes: ["pages:/pages"], init: true}
x-server: &server
  <<: *common
  command: httpd -f -h /pages
  depends_on: {write: {condition: service_completed_successfully}}
services:
  first: {<<: *server, ports: ["8082:80"]}
  second: {<<: *server, ports: ["8083:80"]}
  write: {<<: *common, command: [sh, -c, "echo hello | tee /pages/index.html"]}
volumes: {pages: {x-blixard: {size: 64MiB}}}`

// A pod runs under each hypervisor, with the machine's own kernel.
func testPod(m machine) {
	m.ensureImage()
	m.forEachHypervisor(func(m machine, hypervisor string) {
		m.run("mkdir -p /root/site; echo '" + fmt.Sprintf(twoServers, hypervisor) + "' >/root/site/compose.yaml")
		defer m.run("blixard project delete --yes --volumes /root/site")
		m.run("blixard deploy --yes /root/site")

		m.await("^hello$", fetch("127.0.0.1", 8082))
		m.expect("^hello$", "blixard logs write")
		m.expect(`Seccomp:\s2`, "blixard exec first cat /proc/self/status")
		m.run("blixard stop first")
		m.await("^hello$", fetch("127.0.0.1", 8083))
	})
}
