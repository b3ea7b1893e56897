package vm

import (
	"cmp"
	"regexp"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// The sources of each kind of VM, as in a spec file.
const (
	containerVM = "image: nginx"
	kernelVM    = "boot: {}"
	processVM   = "process: {argv: [/bin/true]}"
	flakeVM     = "flake: {ref: 'github:me/infra'}"
	nixosVM     = "nixos: {}"
)

func specOf(t *testing.T, fields string) *blixardv1.VMSpec {
	t.Helper()
	drafts, err := draft.ReadSpecs("-", strings.NewReader("{name: web, "+fields+"}"))
	if err != nil {
		t.Fatal(err)
	}
	return drafts[0].Spec
}

// updated returns the draft of 'vm update' for a VM with some fields.
func updated(t *testing.T, fields, flags string) (*draft.VM, error) {
	t.Helper()
	vm := &blixardv1.VM{Name: "web", Spec: specOf(t, fields)}
	return parseArgs(t, strings.Fields("update web "+flags)...).Update.draftFromFlags(vm)
}

func TestCommandsGiveFlagsTheSameMeaning(t *testing.T) {
	const flags = "--restart on-failure:3 --stop-timeout 5 -m 1g --cpus 1.5 -e A=1 -tw /srv --read-only -v data:/data -v /cache " +
		"--mount type=tmpfs,dst=/run --net bridge --ip 10.1.0.5 -p 8080:80 --health-cmd true --health-retries 2 --priority 7 --set service=shop"
	want := specOf(t, `restart_policy: on-failure, max_restarts: 3, stop_grace: 5s, memory: 1GiB, vcpus: 2, priority: 7, service: shop,
  image: {reference: nginx, env: {A: "1"}, terminal: true, working_dir: /srv, volumes: [/cache], guest: {read_only: true, tmpfs: [/run]}},
  volumes: [{volume: data, disk: mount-0, mount_point: /data}],
  interfaces: [{network: default, address: 10.1.0.5, ports: ["8080:80"]}],
  health: {command: {argv: [/bin/sh, -c, "true"]}, unhealthy_threshold: 2}`)

	for command, makeDraft := range map[string]func() (*draft.VM, error){
		"run":       parseArgs(t, strings.Fields("run "+flags+" nginx")...).Run.draftVM,
		"vm create": parseArgs(t, strings.Fields("create web --image nginx "+flags)...).Create.draftFromFlags,
		"vm update": func() (*draft.VM, error) { return updated(t, containerVM, flags) },
	} {
		d, err := makeDraft()
		if err != nil {
			t.Fatalf("%s: %v", command, err)
		}
		if !proto.Equal(d.Spec, want) {
			t.Errorf("%s:\n got %v\nwant %v", command, d.Spec, want)
		}
	}
}

func TestFlagsChangeSpec(t *testing.T) {
	const withLists = "boot: {}, devices: [{kind: gpu}], shares: [{tag: www, source: /srv}]"
	for name, c := range map[string]struct{ before, flags, after string }{
		"devices have counts": {kernelVM, "--device gpu=2 --device nic", "boot: {}, devices: [{kind: gpu, count: 2}, {kind: nic}]"},
		"a shared path may contain =": {kernelVM, "--share www=/srv --share src=/a=b:ro",
			"boot: {}, shares: [{tag: www, source: /srv}, {tag: src, source: /a=b, read_only: true}]"},
		"a missing flag keeps its list": {withLists, "", withLists},
		"none empties a list":           {withLists, "--device none --share none", kernelVM},
		"false and empty values reset fields": {"image: {reference: nginx, user: www, guest: {init: true, read_only: true, dns: [1.1.1.1]}}",
			"--read-only=false --user= --dns none", "image: {reference: nginx, guest: {init: true}}"},
		"ports bring the default network": {kernelVM, "-p 8080:80", "boot: {}, interfaces: [{network: default, ports: ['8080:80']}]"},
		"ports go to the first network": {kernelVM, "-p 8080:80 --network shop,10.1.0.5",
			"boot: {}, interfaces: [{network: shop, address: 10.1.0.5, ports: ['8080:80']}]"},
		"a new probe keeps the timing": {"boot: {}, health: {agent: {}, interval: 3s}", "--liveness tcp://:80",
			"boot: {}, health: {tcp: {port: 80}, interval: 3s}"},
		"a new program keeps the variables": {"process: {argv: [/a], env: {A: b}}", "--process -- /b", "process: {argv: [/b], env: {A: b}}"},
		"a volume without a path is a disk": {kernelVM, "-v data:ro", "boot: {}, volumes: ['data:ro']"},
		"an earlier volume moves, and a new one gets another disk": {"image: nginx, volumes: [{volume: a, disk: mount-0, mount_point: /old}]",
			"-v b:/b -v a:/a", "image: nginx, volumes: [{volume: a, disk: mount-0, mount_point: /a}, {volume: b, disk: mount-1, mount_point: /b}]"},
		"--rm suits a VM without restarts":       {"boot: {}, restart_policy: never", "--rm", "boot: {}, delete_after_end: true, restart_policy: never"},
		"a VM that is kept also keeps its files": {"image: nginx, delete_after_end: true, on_host_loss: replace", "--rm=false", containerVM},
		"a timeout may have a unit":              {kernelVM, "--stop-timeout 2m", "boot: {}, stop_grace: 2m"},
		"a timeout of 0 is not the default":      {kernelVM, "--stop-timeout 0", "boot: {}, stop_grace: 1ms"},
	} {
		t.Run(name, func(t *testing.T) {
			d, err := updated(t, c.before, c.flags)
			if err != nil {
				t.Fatal(err)
			}
			if want := specOf(t, c.after); !proto.Equal(d.Spec, want) {
				t.Errorf("got %v, want %v", d.Spec, want)
			}
		})
	}
}

func TestOneOffEndsWithFlagsOfAService(t *testing.T) {
	for flags, wantsOneOff := range map[string]bool{
		"-m 1g":                       true,
		"--rm":                        true,
		"--restart no":                true,
		"-p none":                     true,
		"--restart always":            false,
		"--restart on-failure:3":      false,
		"--set restart_policy=always": false,
		"--copies 2":                  false,
		"--on-host-loss wait":         false,
		"-p 8080:80":                  false,
		"--domain shop.example.com":   false,
	} {
		t.Run(flags, func(t *testing.T) {
			d, err := updated(t, "image: nginx, restart_policy: never, one_off: true", flags)
			if err != nil || d.Spec.OneOff != wantsOneOff {
				t.Errorf("one_off is %t, want %t; error %v", d.Spec.OneOff, wantsOneOff, err)
			}
		})
	}
}

func TestMistakesNameTheirFlag(t *testing.T) {
	for _, flag := range []string{
		"--device gpu=0", "--device /dev/null", "--share /srv", "--share www=srv", "--share =/srv", "--share www",
		"--volume data", "--cpus 257", "--expose http",
	} {
		if _, err := updated(t, containerVM, flag); err == nil || !strings.Contains(err.Error(), flag) {
			t.Errorf("%s: got %v", flag, err)
		}
	}
}

func TestOtherKindsRejectEachFlagOfContainers(t *testing.T) {
	for _, flag := range kong.Must(&ContainerFlags{}, kong.NoDefaultHelp()).Model.Flags {
		value := cmp.Or(flag.EnumSlice()[0], "1")
		for _, kind := range []string{kernelVM, processVM, flakeVM, nixosVM} {
			_, err := updated(t, kind, "--"+flag.Name+"="+value)
			if want := "--" + flag.Name + " requires a container image"; err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %s", kind, err, want)
			}
		}
	}
}

func TestMissingHostPortsGetFreeOnes(t *testing.T) {
	free := &draft.Ports{IsPublished: func(first, count uint32) bool { return first+count > 61500 }}
	freePort := regexp.MustCompile(`61[0-4]\d\d`)
	for flag, want := range map[string]string{
		"80": "P:80", "53/udp": "P:53/udp", ":81": "P:81", "0:82": "P:82", "127.0.0.1::83": "127.0.0.1:P:83", "[::1]::84": "[::1]:P:84",
		"90-91": "P-P:90-91", "8080:80": "8080:80", "[::1]:8080:80": "[::1]:8080:80",
	} {
		if got := withHostPort(flag, free); freePort.ReplaceAllString(got, "P") != want {
			t.Errorf("%s: got %s, want %s", flag, got, want)
		}
	}
}

func TestSharesAppearInFilesAndNodeDetails(t *testing.T) {
	d, err := draft.ReadSpecs("-", strings.NewReader("name: web\nboot: {kernel: sha256:"+strings.Repeat("a", 64)+"}\nshares:\n  - {tag: www, source: /srv/www, read_only: true}\n"))
	if err != nil || len(d[0].Spec.Shares) != 1 || !d[0].Spec.Shares[0].ReadOnly {
		t.Error(d, err)
	}
	notes := strings.Join(resource.NodeDetails(&logv1.HostFacts{SharesWhy: "there is no virtiofsd"}), "\n")
	if !strings.Contains(notes, "directories can't be shared with VMs: there is no virtiofsd") {
		t.Error(notes)
	}
	if notes := strings.Join(resource.NodeDetails(&logv1.HostFacts{Shares: true, AllowPaths: []string{"/srv", "/data"}}), "\n"); !strings.Contains(notes, "directories that VMs may share: /srv, /data") {
		t.Error(notes)
	}
}

func TestPortFlagKeepsInterfacesOfNixOS(t *testing.T) {
	d, err := draft.ReadSpecs("-", strings.NewReader("{name: a, hypervisor: qemu, nixos: {}, interfaces: [{user: {}, mac: '02:00:00:00:00:01'}]}"))
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second flag replaces the ports of the first
		if err := parseArgs(t, "update", "a", "-p", "8080:80").Update.apply(d[0]); err != nil || d[0].Validate() != nil || len(d[0].Spec.Interfaces) != 2 {
			t.Error(err, d[0].Validate(), d[0].Spec)
		}
	}
}

func TestSetFlagIsAppliedLast(t *testing.T) {
	d, err := parseArgs(t, "create", "web", "--set", "memory=2GiB", "--memory", "1GiB", "--image", "nginx").Create.draftFromFlags()
	if err != nil || d.Spec.MemoryBytes != 2<<30 {
		t.Error(d, err)
	}
	if _, err := parseArgs(t, "create", "web", "--set", "vcpus").Create.draftFromFlags(); err == nil || !strings.Contains(err.Error(), "want KEY=VALUE") {
		t.Error(err)
	}
}

func TestAdviceSuitsTheKindOfVM(t *testing.T) {
	for name, c := range map[string]struct{ vm, flags, want string }{
		"the program of a process":    {processVM, "-- /bin/true", "--process -- PROGRAM"},
		"the command of an image":     {containerVM, "-- /bin/true", "--image nginx -- PROGRAM"},
		"a kernel has no program":     {kernelVM, "-- /bin/true", "remove the argument"},
		"a volume becomes a disk":     {kernelVM, "-v d:/d:ro", "use -v d:ro,"},
		"a directory becomes a share": {kernelVM, "-v ./d:/d", "--share"},
	} {
		_, err := updated(t, c.vm, c.flags)
		if err == nil || !strings.Contains(failure.AsFailure(err).Next, c.want) {
			t.Errorf("%s: got %#v, want advice with %q", name, err, c.want)
		}
	}
}
