package draft

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestParseSpecs(t *testing.T) {
	drafts, err := parseSpecs([]byte(`
name: web
hypervisor: qemu
vcpus: 2
memoryMib: 256
restart: on-failure
labels: {version: 1.10, "on": true}
image:
  kernel: ./vmlinuz
  cmdline: quiet
  disks:
    - name: root
      source: sha256:00
      size_mib: 1024
      read_only: true
---
name: two
process:
  argv: [/bin/sleep, 1000]
`), "specs.yaml", "/base")
	if err != nil {
		t.Fatal(err)
	}
	want := &logv1.VMSpec{
		Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU, Vcpus: 2, MemoryMib: 256,
		Restart: logv1.RestartPolicy_RESTART_POLICY_ON_FAILURE,
		Labels:  map[string]string{"version": "1.10", "on": "true"},
		Source: &logv1.VMSpec_Image{Image: &logv1.Image{Kernel: &logv1.Artifact{}, Cmdline: "quiet",
			Disks: []*logv1.Disk{{Name: "root", Source: &logv1.Artifact{}, SizeMib: 1024, ReadOnly: true}}}},
	}
	if len(drafts) != 2 || drafts[0].Name != "web" || !proto.Equal(drafts[0].Spec, want) {
		t.Errorf("got %v", drafts[0].Spec)
	}
	refs := drafts[0].Refs
	if len(refs) != 2 || refs[0].Text != "./vmlinuz" || refs[0].base != "/base" || refs[1].Text != "sha256:00" {
		t.Errorf("refs %+v", refs)
	}
	refs[0].Target.Digest = "found"
	if drafts[0].Spec.GetImage().GetKernel().GetDigest() != "found" {
		t.Error("a ref does not reach into the spec")
	}
	if got := drafts[1].Spec.GetProcess().GetArgv(); len(got) != 2 || got[1] != "1000" {
		t.Errorf("argv %q", got)
	}
}

// A port can be written as a string or as a mapping.
func TestParsePorts(t *testing.T) {
	drafts, err := parseSpecs([]byte(`
name: web
image: {kernel: ./vmlinuz}
networks:
  - user: {}
    ports: [8080:80, "127.0.0.1:53:5353/udp", {host_port: 1, guest_port: 2}]
  - {network: lan, address: 10.1.0.5, mac: 02:00:00:00:00:01}
`), "f", "")
	if err != nil {
		t.Fatal(err)
	}
	want := []*logv1.Interface{
		{Kind: &logv1.Interface_User{User: &logv1.UserInterface{}}, Ports: []*logv1.PortForward{
			{HostPort: 8080, GuestPort: 80}, {Address: "127.0.0.1", HostPort: 53, GuestPort: 5353, Protocol: logv1.Protocol_PROTOCOL_UDP}, {HostPort: 1, GuestPort: 2},
		}},
		{Kind: &logv1.Interface_Network{Network: "lan"}, Address: "10.1.0.5", Mac: "02:00:00:00:00:01"},
	}
	if !proto.Equal(&logv1.VMSpec{Networks: drafts[0].Spec.Networks}, &logv1.VMSpec{Networks: want}) {
		t.Errorf("got %v", drafts[0].Spec.Networks)
	}
	for in, want := range map[string]string{"80": "want [ADDRESS:]HOST:GUEST", "0:80": "not a port", "80:70000": "not a port", "80:80/sctp": "neither tcp nor udp"} {
		if _, err := parseSpecs([]byte("name: a\nnetworks: [{user: {}, ports: ['"+in+"']}]"), "f", ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", in, err)
		}
	}
}

// laughs is the "billion laughs" attack.
const laughs = `name: a
x-0: &a0 [x, x, x, x, x, x, x, x, x, x]
x-1: &a1 [*a0, *a0, *a0, *a0, *a0, *a0, *a0, *a0, *a0, *a0]
x-2: &a2 [*a1, *a1, *a1, *a1, *a1, *a1, *a1, *a1, *a1, *a1]
x-3: &a3 [*a2, *a2, *a2, *a2, *a2, *a2, *a2, *a2, *a2, *a2]
x-4: &a4 [*a3, *a3, *a3, *a3, *a3, *a3, *a3, *a3, *a3, *a3]
x-5: &a5 [*a4, *a4, *a4, *a4, *a4, *a4, *a4, *a4, *a4, *a4]
x-6: &a6 [*a5, *a5, *a5, *a5, *a5, *a5, *a5, *a5, *a5, *a5]
x-7: &a7 [*a6, *a6, *a6, *a6, *a6, *a6, *a6, *a6, *a6, *a6]
x-8: [*a7, *a7, *a7, *a7, *a7, *a7, *a7, *a7, *a7, *a7]
`

// Anchors, aliases and merge keys work as in other programs, also from one document to
// the next. Fields at the top that begin with x- are ignored.
func TestParseSpecsWithAnchors(t *testing.T) {
	drafts, err := parseSpecs([]byte(`
x-owner: {team: infra}
x-common: &common
  vcpus: 2
  memory_mib: 256
  labels: &labels {tier: front}
x-small: &small {memory_mib: 64, restart: never}
---
name: web
<<: *common
memory_mib: 512
process: {argv: &sleep [/bin/sleep, 1000]}
---
name: db
<<: [*small, *common]
labels: {<<: *labels, disk: ssd}
process:
  argv: *sleep
`), "vms.yaml", "")
	if err != nil {
		t.Fatal(err)
	}
	process := &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/sleep", "1000"}}}
	want := map[string]*logv1.VMSpec{
		"web": {Vcpus: 2, MemoryMib: 512, Labels: map[string]string{"tier": "front"}, Source: process},
		"db": {Vcpus: 2, MemoryMib: 64, Restart: logv1.RestartPolicy_RESTART_POLICY_NEVER,
			Labels: map[string]string{"tier": "front", "disk": "ssd"}, Source: process},
	}
	if len(drafts) != len(want) {
		t.Errorf("%d VMs", len(drafts))
	}
	for _, d := range drafts {
		if !proto.Equal(d.Spec, want[d.Name]) {
			t.Errorf("%s is %v", d.Name, d.Spec)
		}
	}
}

func TestParseSpecsRejectsBadFiles(t *testing.T) {
	for in, want := range map[string]string{
		"":                                  "does not define a VM",
		"---\n---\n":                        "does not define a VM",
		"- a":                               "f:1: want a mapping",
		"vcpus: 1":                          "f:1: the VM has no name",
		"name: a\nname: b":                  "f:2: name occurs twice",
		"name: a\nvcpus: 1\nvcpus: 2":       "f:3: vcpus occurs twice",
		"name: a\nvcpus: 1\nmemory: 2":      `f:3: unknown field "memory"; did you mean "memory_mib"?`,
		"name: a\nzzz: 1":                   `f:2: unknown field "zzz"`,
		"name: a\nvcpus: -1":                `f:2: vcpus: "-1" is not a number from 0 to 4294967295`,
		"name: a\nvcpus: 4294967296":        "is not a number from 0",
		"name: a\nvcpus: 1e3":               "is not a number from 0",
		"name: a\nvcpus:":                   "f:2: vcpus: want a number",
		"name: a\nrestart: maybe":           `f:2: restart: "maybe" is not one of always, on-failure, never`,
		"name: a\nimage: [x]":               "f:2: image: want a mapping",
		"name: a\nimage:\n  kernel: ''":     "image.kernel: want a file",
		"name: a\nimage:\n  kernl: x":       `f:3: unknown field "image.kernl"; did you mean "kernel"?`,
		"name: a\nimage: {}\nprocess: {}":   "f:3: a VM has either image or process, not both",
		"name: a\nlabels: [x]":              "f:2: labels: want a mapping",
		"name: a\nlabels: {x: 1, x: 2}":     "labels.x occurs twice",
		"name: a\nprocess: {argv: /bin/sh}": "process.argv: want a list",
		"name: a\n  b: c":                   "line 2",
		"name: a\nx: &a [*a]":               "f:2: *a contains itself",
		"name: a\nlabels: &a\n  x: *a":      "f:3: *a contains itself",
		"name: a\n<<: &a {<<: *a}":          "f:2: *a contains itself",
		"name: a\nlabels: {<<: b}":          "f:2: <<: want a mapping",
		"name: a\n<<: {}\n<<: {}":           "f:3: << occurs twice",
		"name: a\nimage: {x-a: 1}":          `unknown field "image.x-a"`,
		"x-a: 1":                            "does not define a VM",
		"name: a\n<<: {vcpu: 1}":            `f:2: unknown field "vcpu"`,
		laughs:                              "aliases copy more than 100000 values",
	} {
		_, err := parseSpecs([]byte(in), "f", "")
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: want %q, got %v", in, want, err)
		}
	}
}

func FuzzParseSpecs(f *testing.F) {
	f.Add([]byte("name: web\nimage: {kernel: a, disks: [{name: x}]}\n---\nname: b\nprocess: {argv: [x]}"))
	f.Add([]byte("x-a: &a {vcpus: 1}\nname: web\n<<: [*a, {memory_mib: 1}]\nlabels: {<<: *a}"))
	f.Fuzz(func(t *testing.T, b []byte) {
		drafts, err := parseSpecs(b, "f", "")
		if err == nil && len(drafts) == 0 {
			t.Error("neither a VM nor an error")
		}
		for _, d := range drafts {
			if d.Name == "" || d.Spec == nil {
				t.Errorf("%+v", d)
			}
		}
	})
}

func TestSpecFilePacksFlakePath(t *testing.T) {
	drafts, err := parseSpecs([]byte("name: a\nflake: {path: ./infra, attribute: web}"), "f", "/base")
	if err != nil || len(drafts[0].Refs) != 1 || !drafts[0].Refs[0].Folder || drafts[0].Refs[0].localPath() != "/base/infra" ||
		drafts[0].Spec.GetFlake().GetPacked() != drafts[0].Refs[0].Target {
		t.Errorf("%+v, %v", drafts, err)
	}
	for in, want := range map[string]string{
		"name: a\nflake:\n  ref: ./infra":                         "f:3: flake.ref: ./infra is on this machine only; write path: ./infra",
		"name: a\nflake:\n  ref: path:/srv/infra":                 "write path: /srv/infra",
		"name: a\nflake: {path: a, packed: b}":                    "packed occurs twice",
		"name: a\nflake: {path: a, ref: 'github:a/b'}":            "flake has either packed or ref, not both",
		"name: a\nnixos: {modules: [{file: [a]}]}":                "nixos.modules[0].file",
		"name: a\nnixos: {volumes: [{data: {path: x, size: 1}}]}": `did you mean "size_mib"?`,
	} {
		if _, err := parseSpecs([]byte(in), "f", "/base"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", in, err)
		}
	}
}
