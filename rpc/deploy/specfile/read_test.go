package specfile

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func readOne(t *testing.T, file string) *VM {
	t.Helper()
	vms, err := Read("f", []byte(file))
	if err != nil || len(vms) != 1 {
		t.Fatalf("%s: %d VMs, %v", file, len(vms), err)
	}
	return vms[0]
}

// checkVMs compares the VMs of a file with messages in protobuf's text format.
func checkVMs(t *testing.T, file string, want ...string) []*VM {
	t.Helper()
	vms, err := Read("f", []byte(file))
	if err != nil || len(vms) != len(want) {
		t.Fatalf("%d VMs, %v", len(vms), err)
	}
	for i, vm := range vms {
		m := &blixardv1.VM{}
		if err := prototext.Unmarshal([]byte(want[i]), m); err != nil || !proto.Equal(vm.message(), m) {
			t.Errorf("got %v, %v; want %s", vm.message(), err, want[i])
		}
	}
	return vms
}

func TestRead(t *testing.T) {
	vms := checkVMs(t, `
name: web
hypervisor: cloud-hypervisor
vcpus: 2
memory: 256MiB
stop_grace: 1m30s
labels: {version: 1.10, "on": true}
boot:
  kernel: ./vmlinuz
  disks:
    - {name: root, source: sha256:00, size: 1GiB, read_only: true}
---
name: two
process:
  argv: [/bin/sleep, 1000]
`, `name: "web" labels {key: "version" value: "1.10"} labels {key: "on" value: "true"}
		spec {hypervisor: HYPERVISOR_CLOUD_HYPERVISOR vcpus: 2 memory_bytes: 268435456 stop_grace {seconds: 90}
		boot {kernel {} disks {name: "root" source {} size_bytes: 1073741824 read_only: true}}}`,
		`name: "two" spec {process {argv: ["/bin/sleep", "1000"]}}`)
	boot := vms[0].Spec.GetBoot()
	refs := vms[0].References
	want := []Reference{
		{Position: Position{"f", 9, "boot.kernel"}, Text: "./vmlinuz", Field: "blixard.v1.BootImage.kernel", Target: boot.Kernel},
		{Position: Position{"f", 11, "boot.disks[0].source"}, Text: "sha256:00", Field: "blixard.v1.Disk.source", Target: boot.Disks[0].Source},
	}
	if !slices.EqualFunc(refs, want, func(a, b Reference) bool { return a.Target == b.Target && reflect.DeepEqual(a, b) }) {
		t.Errorf("references: %+v", refs)
	}
}

func TestReadJSON(t *testing.T) {
	checkVMs(t, "{\n\t\"name\": \"web\",\n\t\"memory\":\"1MiB\",\n\t\"image\": {\"reference\": \"a\\u002fb\", \"terminal\": true}\n}",
		`name: "web" spec {memory_bytes: 1048576 image {reference: "a/b" terminal: true}}`)
}

func TestReadShortForms(t *testing.T) {
	checkVMs(t, `
name: web
image: nginx:1.29
volumes: [a, b:ro, {volume: c, disk: d}]
interfaces:
  - user: {}
    ports: [8080:80, "127.0.0.1:53:5353/udp", {host_port: 1, guest_port: 2}]
  - {network: lan, address: 10.1.0.5, mac: 02:00:00:00:00:01}
`, `name: "web" spec {image {reference: "nginx:1.29"} volumes: [{volume: "a"}, {volume: "b" read_only: true}, {volume: "c" disk: "d"}]
		interfaces {user {} ports: [{host_port: 8080 guest_port: 80}, {address: "127.0.0.1" host_port: 53 guest_port: 5353 protocol: PROTOCOL_UDP}, {host_port: 1 guest_port: 2}]}
		interfaces {network: "lan" address: "10.1.0.5" mac: "02:00:00:00:00:01"}}`)
}

// Anchors, aliases and merge keys work as in other programs, also from one document to the next.
func TestReadAnchors(t *testing.T) {
	checkVMs(t, `
x-owner: {team: infra}
x-common: &common
  vcpus: 2
  priority: 256
  labels: &labels {tier: front}
x-small: &small {priority: 64, restart_policy: never}
---
name: web
<<: *common
priority: 512
process: {argv: &sleep [/bin/sleep]}
---
name: db
<<: [*small, *common]
labels: {<<: *labels, disk: ssd}
process:
  argv: *sleep
`, `name: "web" labels {key: "tier" value: "front"} spec {vcpus: 2 priority: 512 process {argv: "/bin/sleep"}}`,
		`name: "db" labels {key: "tier" value: "front"} labels {key: "disk" value: "ssd"}
		spec {vcpus: 2 priority: 64 restart_policy: RESTART_POLICY_NEVER process {argv: "/bin/sleep"}}`)
}

// laughs is the "billion laughs" attack.
const laughs = `
x-0: &a0 [x, x, x, x, x, x, x, x, x, x]
x-1: &a1 [*a0, *a0, *a0, *a0, *a0, *a0, *a0, *a0, *a0, *a0]
x-2: &a2 [*a1, *a1, *a1, *a1, *a1, *a1, *a1, *a1, *a1, *a1]
x-3: &a3 [*a2, *a2, *a2, *a2, *a2, *a2, *a2, *a2, *a2, *a2]
x-4: &a4 [*a3, *a3, *a3, *a3, *a3, *a3, *a3, *a3, *a3, *a3]
`

func TestReadRejectsMistakes(t *testing.T) {
	check := func(file, want string) {
		t.Helper()
		_, err := Read("f", []byte(file))
		if e, ok := errors.AsType[*Error](err); !ok || !strings.Contains(e.Error(), want) || e.Advice == "" {
			t.Errorf("%.80q: got %v, want %s", file, err, want)
		}
	}
	for file, want := range map[string]string{
		"":           "f: the file does not define a VM",
		"---\n---\n": "does not define a VM",
		"x-a: 1":     "does not define a VM",
		"- a":        "f:1: a list is not allowed here; write a mapping such as {name: ...}",
		"vcpus: 1":   "f:1: the VM has no name",
		"\xff":       "f:1: invalid leading UTF-8",

		laughs + "x-5: [*a4, *a4, *a4, *a4, *a4, *a4, *a4, *a4, *a4, *a4]":                     "aliases copy more than 1000000 values",
		laughs + strings.Repeat("---\nx-a: *a4\n", 10):                                         "aliases copy more than 1000000 values",
		"x-a: &a " + strings.Repeat("a", 1<<20) + "\nx-b: [" + strings.Repeat("*a,", 99) + "]": "aliases copy more than 1000000 values",
	} {
		check(file, want)
	}
	for line, want := range map[string]string{ // the second line of a VM
		"name: b":                     "f:2: name: the field occurs twice; remove it here or in line 1",
		"vcpus: 1\nvcpus: 1":          "f:3: vcpus: the field occurs twice",
		"<<: {vcpus: 1, vcpus: 2}":    "f:2: vcpus: the field occurs twice",
		"labels: {x: 1, x: 2}":        "f:2: labels.x: the key occurs twice",
		"image: a\nprocess: {}":       "f:3: process: the field can't be combined with image",
		"vcpus: -1":                   `f:2: vcpus: "-1" is not a whole number from 0 to 4294967295`,
		"vcpus: 4294967296":           "is not a whole number",
		"vcpus: 1e3":                  "is not a whole number",
		"vcpus: 010":                  "is not a whole number",
		"priority: 2147483648":        "is not a whole number",
		"vcpus:":                      "f:2: vcpus: the value is missing; write a whole number",
		"image:":                      "f:2: image: the value is missing",
		"memory: 512":                 "f:2: memory: 512 has no unit; add B, KiB, MiB, GiB or TiB",
		"memory: 0.1KiB":              "f:2: memory: 0.1KiB is not a whole number of bytes",
		"lease: 5":                    `f:2: lease: "5" is not a duration`,
		"lease: -5s":                  "is not a duration",
		"lease: 9999999999h":          "is not a duration",
		"delete_after_end: yes":       `f:2: delete_after_end: "yes" is not a boolean; use true or false`,
		"restart_policy: maybe":       `f:2: restart_policy: "maybe" is not a known value; use always, on-failure or never`,
		"restart_policy: unspecified": "is not a known value",
		"boot: [x]":                   "f:2: boot: a list is not allowed here",
		"boot:\n  kernel: ''":         "f:3: boot.kernel: the value is empty; write a path",
		"health: {agent: true}":       `f:2: health.agent: "true" is not allowed here; write {}`,
		"labels: [x]":                 "f:2: labels: a list is not allowed here",
		"labels: {[a]: b}":            "f:2: labels: a list is not allowed here",
		"? [a]\n: b":                  "f:2: a list is not allowed here; write the name of a field",
		"process: {argv: /bin/sh}":    "f:2: process.argv: \"/bin/sh\" is not allowed here; write a list",
		"process: {argv: [a, null]}":  "f:2: process.argv[1]: the value is missing",
		"volumes: [a:rx]":             `f:2: volumes[0]: "a:rx" is not NAME or NAME:ro`,
		"image: !secret a":            "f:2: the tag !secret is not supported",
		"image: !!binary YQ==":        "f:2: the tag !!binary is not supported",
		"  b: c":                      "f:2: mapping values are not allowed",
		"boot:\n  a: b\n c: d":        "f:4: did not find expected key",
		"x:\n  a: b\n  c: d\n  - e":   "f:5: did not find expected key",
		"x: [a\ny: b\nz: c":           "f:2: did not find expected ',' or ']'",
		"x: 'a\ny: b\nz: c":           "f:2: found unexpected end of stream",
		"x: a\ny: *b\nz: c":           "f:3: unknown anchor",
		"x: &a [*a]":                  "f:2: *a contains itself",
		"labels: &a\n  x: *a":         "f:3: *a contains itself",
		"<<: &a {<<: *a}":             "f:2: *a contains itself",
		"labels: {<<: b}":             "f:2: << has a value that is not a mapping",
		"<<: {}\n<<: {}":              "f:3: << occurs twice",

		"interfaces: [{ports: [80]}]":         `interfaces[0].ports[0]: "80" is not a pair of ports such as 8080:80; write [ADDRESS:]HOST:GUEST[/udp]`,
		"interfaces: [{ports: [0:80]}]":       "not a port",
		"interfaces: [{ports: [80:70000]}]":   "not a port",
		"interfaces: [{ports: [80:80/sctp]}]": "neither tcp nor udp",

		"zzz: 1":                        "f:2: zzz: unknown field; use name, labels, hypervisor,",
		"<<: {vcpu: 1}":                 "f:2: vcpu: unknown field; did you mean vcpus?",
		"boot:\n  kernl: x":             "f:3: boot.kernl: unknown field; did you mean kernel?",
		"boot: {x-a: 1}":                "boot.x-a: unknown field",
		"restart: never":                "did you mean restart_policy?",
		"restartPolicy: never":          "write restart_policy",
		"memory_mib: 1024":              "f:2: memory_mib: unknown field; write memory: 1GiB",
		`memoryBytes: "67108864"`:       "write memory: 64MiB",
		"stop_grace_ms: 1500":           "write stop_grace: 1.5s",
		"networks: []":                  "write interfaces",
		"flake: {path: .}":              "write ref",
		"nixos: {volumes: []}":          "write disks",
		"nixos: {networks: []}":         "move it: the top level has interfaces",
		"image: {initrd: a}":            "image.initrd: unknown field; move it: boot has initrd",
		"spec: {}":                      "'blixard vm get NAME --spec' prints",
		"health: {agent: {enabled: 1}}": "remove it",
	} {
		check("name: a\n"+line, want)
	}
}

func TestReadMessage(t *testing.T) {
	pins := &blixardv1.Pins{}
	refs, err := ReadMessage("f", []byte("nixpkgs: a\nlock: ./flake.lock"), pins)
	if err != nil || pins.Nixpkgs != "a" || len(refs) != 1 || refs[0].Target != pins.Lock {
		t.Errorf("got %v, %v, %v", pins, refs, err)
	}
	if _, err := ReadMessage("f", []byte("nixpkgs: a\n---\nmicrovm: b"), pins); err == nil {
		t.Error("the second document is ignored")
	}
}

func TestLocateFindsTheLineOfAnAPIError(t *testing.T) {
	vm := readOne(t, "# a comment\nname: a\nmemory: 1MiB\nboot:\n  disks:\n    - name: a\n    - name: b\n")
	for field, want := range map[string]string{
		"name":                          "f:2: name",
		"spec.memory_bytes":             "f:3: memory",
		"spec.boot.disks[1].size_bytes": "f:7: boot.disks[1].size",
		"spec.on_host_loss":             "f:2: on_host_loss",
		"spec.source":                   "f:2",
	} {
		if got := vm.Locate(&blixardv1.Error{Field: field, Message: "wrong", Advice: "use ON_HOST_LOSS_WAIT"}); got.Error() != want+": wrong; use wait" {
			t.Errorf("%s: got %v, want %s", field, got, want)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add([]byte(written))
	f.Add([]byte("name: web\nboot: {kernel: a, disks: [{name: x, size: 1g}]}\n---\nname: b\nprocess: {argv: [x]}"))
	f.Add([]byte("x-a: &a {vcpus: 1}\nname: web\n<<: [*a, {memory: 1m}]\nlabels: {<<: *a}"))
	f.Fuzz(func(t *testing.T, content []byte) {
		vms, err := Read("f", content)
		if _, ok := errors.AsType[*Error](err); ok == (len(vms) > 0) {
			t.Fatalf("%d VMs, %v", len(vms), err)
		}
		for _, vm := range vms {
			file, err := vm.Marshal()
			if err != nil || !proto.Equal(readOne(t, string(file)).message(), vm.message()) {
				t.Errorf("%v is written as\n%s%v", vm.message(), file, err)
			}
		}
	})
}
