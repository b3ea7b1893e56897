package host

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	coretext "github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake/eval"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable"
)

// runMatrixNix runs the Nix of scripts/nix-matrix.
func runMatrixNix(t *testing.T, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.Command(os.Getenv("BLIXARD_NIX"), append([]string{"--offline"}, args...)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("nix %v: %v\n%s", args, err, stderr.Bytes()[max(0, stderr.Len()-3000):])
	}
	return out
}

func putFile(t *testing.T, path, content string) {
	t.Helper()
	if err := durable.WriteFileWithParents(path, []byte(content), 0o755); err != nil {
		t.Fatal(err)
	}
}

// writeProjectFlake returns a directory with testdata/project-flake and the real inputs.
func writeProjectFlake(t *testing.T) string {
	flake, err := os.ReadFile(repository + "/testdata/project-flake/flake.nix")
	if err != nil {
		t.Fatal(err)
	}
	text := regexp.MustCompile(`@[a-z-]+@`).ReplaceAllStringFunc(string(flake), func(name string) string {
		if name == "@blixard@" {
			return "path:" + strings.TrimSpace(string(runMatrixNix(t, "store", "add", "--name", "source", repository+"/nixflake/modules")))
		}
		return "path:" + matrixInput(t, strings.Trim(name, "@"))
	})
	dir := t.TempDir()
	putFile(t, dir+"/flake.nix", text)
	runMatrixNix(t, "flake", "lock", "path:"+dir)
	return dir
}

func TestMatrixProject(t *testing.T) {
	dir := writeProjectFlake(t)
	flake, err := eval.Evaluator{Run: eval.Local(os.Getenv("BLIXARD_NIX")), Jobs: 2}.Open(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	e, err := flake.Evaluate(t.Context(), eval.Query{System: "x86_64-linux"})
	if err != nil || e.Summary.Project != "shop" || len(e.Summary.Broken) > 0 || len(e.VMs) != 3 {
		t.Fatalf("%.2000v: %v", e, err)
	}
	if !slices.ContainsFunc(e.VMs[2].BuildInputs, func(p string) bool { return strings.HasPrefix(p, "nginx 1.") }) {
		t.Errorf("web is built from %q", e.VMs[2].BuildInputs)
	}
	healthyDB := &blixardv1.Dependency{Name: "db", Condition: blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY}
	if got := e.VMs[2].DependsOn; len(got) != 1 || !proto.Equal(got[0], healthyDB) {
		t.Errorf("web depends on %v", got)
	}

	for i, text := range []string{
		`flake { attribute: "db" config { hypervisor: HYPERVISOR_FIRECRACKER vcpus: 1 memory_bytes: 0x30000000 disk_bytes: 0x80000000
			volumes { image: "root.img" size_bytes: 0x80000000 } } }`,
		`flake { attribute: "nixosConfigurations.host.config.microvm.vms.mail" config { hypervisor: HYPERVISOR_QEMU vcpus: 1 memory_bytes: 0x20000000
			mounts { source: "/srv/mail" kind: MOUNT_KIND_VIRTIOFS mount_point: "/var/mail" } shares_store: true has_interfaces: true ports { host_port: 2525 guest_port: 25 protocol: PROTOCOL_TCP } } }`,
		`flake { attribute: "web" config { hypervisor: HYPERVISOR_CLOUD_HYPERVISOR vcpus: 2 memory_bytes: 0x40000000 host_interfaces: ["vm-web", "vm-web2"]
			has_interfaces: true stateless: true shares_store: true } }
			copies: 2 backup: "hourly" domains: "shop.example.org"
			interfaces { ports { host_port: 53 guest_port: 53 protocol: PROTOCOL_UDP } } secrets { secret: "smtp" mode: "0400" }
			require { key: "zone" value: "a" } health { tcp { host: "10.0.0.5" port: 80 } interval { seconds: 5 } }`,
	} {
		got := e.VMs[i].Spec
		want := &blixardv1.VMSpec{}
		got.GetFlake().Ref = ""
		got.GetFlake().Derivation = ""
		got.GetFlake().StorePath = ""
		got.GetFlake().Config.Activation = nil
		if err := prototext.Unmarshal([]byte(text), want); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s has %v, want %v (%v)", e.VMs[i].Name, got, want, err)
		}
	}
	typo := &blixardv1.EvaluateFlakeRequest{Attributes: map[string]string{"typo": "failing.typo"}}
	_, err = flake.Evaluate(t.Context(), eval.Query{System: "x86_64-linux", Request: typo})
	if want := "the evaluation of typo failed: Failed assertions: - the port is missing"; err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("%v, want %s", err, want)
	}
}

// If an empty guest of the flake module fails, each mistake of a user is blamed on Blixard.
func TestMatrixEmptyGuestsEvaluate(t *testing.T) {
	dir := writeProjectFlake(t)
	for _, guest := range []string{"plain", "withModules"} {
		runMatrixNix(t, "path-info", "--derivation", "path:"+dir+"#nixosConfigurations.web.blixardEmptyGuests."+guest+".config.microvm.declaredRunner")
	}
}

func TestMatrixMisspeltOptionFailsInNix(t *testing.T) {
	dir := writeProjectFlake(t)
	flake, err := os.ReadFile(dir + "/flake.nix")
	if err != nil {
		t.Fatal(err)
	}

	for option, key := range map[string]string{"health": "interval", "interfaces": "hostPort", "secrets": "mode"} {
		putFile(t, dir+"/flake.nix", strings.Replace(string(flake), key+" =", "typo =", 1))
		path := "blixard.vms.web." + option
		out, err := exec.Command(os.Getenv("BLIXARD_NIX"), "eval", "--json", "path:"+dir+"#"+path).CombinedOutput()
		if err == nil || !regexp.MustCompile(path+`.*typo' does not exist`).Match(out) {
			t.Errorf("%s: %v\n%s", option, err, out)
		}
	}
}

func TestMatrixSwitches(t *testing.T) {
	flake, err := eval.Evaluator{Run: eval.Local(os.Getenv("BLIXARD_NIX")), Jobs: 1}.Open(t.Context(), writeProjectFlake(t))
	if err != nil {
		t.Fatal(err)
	}
	specOf := func(update string) *blixardv1.VMSpec {
		request := &blixardv1.EvaluateFlakeRequest{Attributes: map[string]string{"web": "updates." + update}}
		result, err := flake.Evaluate(t.Context(), eval.Query{System: "x86_64-linux", Request: request})
		if err != nil {
			t.Fatal(err)
		}
		return result.VMs[0].Spec
	}

	running := specOf("none")
	for update, want := range map[string]string{
		"nginx":     "",
		"parameter": "the kernel's parameters change",
		"module":    "the initrd changes",
		"script":    "the hypervisor or its devices change",
		"off":       "system.switch.enable or the agent is off",
	} {
		next := specOf(update)
		if next.GetFlake().StorePath == running.GetFlake().StorePath {
			t.Errorf("the update %s changes nothing", update)
		}
		if got := coretext.Sentence(vmspec.WhyNoSwitch(running, next)); got != want {
			t.Errorf("the update %s needs a reboot because %q, want %q", update, got, want)
		}
	}
}
