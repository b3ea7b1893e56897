package vm

import (
	"errors"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// parseArgs parses a command line with kong.
func parseArgs(t *testing.T, args ...string) *Cmd {
	t.Helper()
	var cmd Cmd
	k, err := kong.New(&cmd)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := k.Parse(args); err != nil {
		t.Fatalf("%q: %v", args, err)
	}
	return &cmd
}

func TestFlakeFlagPacksLocalPaths(t *testing.T) {
	for text, want := range map[string]struct{ ref, path, attribute string }{
		".#web":                       {path: ".", attribute: "web"},
		"./infra#web":                 {path: "./infra", attribute: "web"},
		"../infra":                    {path: "../infra"},
		"/srv/infra#a.b.c":            {path: "/srv/infra", attribute: "a.b.c"},
		"path:./infra#web":            {path: "./infra", attribute: "web"},
		"#web":                        {path: ".", attribute: "web"},
		"github:me/infra#web":         {ref: "github:me/infra", attribute: "web"},
		"git+https://x/y?dir=z&rev=a": {ref: "git+https://x/y?dir=z&rev=a"},
	} {
		d, err := parseArgs(t, "create", "web", "--flake", text, "--memory", "1024").Create.draftFromFlags()
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		f := d.Spec.GetFlake()
		path := ""
		if len(d.Refs) == 1 && d.Refs[0].Folder && d.Refs[0].Target == f.GetPacked() {
			path = d.Refs[0].Text
		}
		if f.GetRef() != want.ref || path != want.path || f.GetAttribute() != want.attribute || d.Spec.MemoryMib != 1024 {
			t.Errorf("%s: %v, packed %q", text, f, path)
		}
	}
	for text, want := range map[string]string{"infra#web": "./infra", "me/infra": "github:me/infra"} {
		_, err := parseArgs(t, "create", "web", "--flake", text).Create.draftFromFlags()
		var f *failure.Failure
		if !errors.As(err, &f) || f.Code != failure.ExitUsage || !strings.Contains(f.Next, want) {
			t.Errorf("%s: %v", text, err)
		}
	}
	if _, err := parseArgs(t, "create", "web", "--flake", ".", "--kernel", "x").Create.draftFromFlags(); err == nil {
		t.Error("a flake with a kernel")
	}
}

func TestUpdateFlagsChangeOnlyTheirFields(t *testing.T) {
	vm := &logv1.VM{Name: "web", Tags: &logv1.Tags{Labels: map[string]string{"a": "1"}}, Spec: &logv1.VMSpec{
		Vcpus: 2, MemoryMib: 512, Priority: 5, Prebuild: 2, Labels: map[string]string{"a": "1"}, StopGraceMs: 1000,
		Restart: logv1.RestartPolicy_RESTART_POLICY_ALWAYS, OnHostLoss: logv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
		Source: &logv1.VMSpec_Image{Image: &logv1.Image{Kernel: &logv1.Artifact{Digest: "k"}, Cmdline: "quiet"}},
	}}
	for _, c := range []struct {
		args string
		want func(*logv1.VMSpec)
	}{
		{"--memory 1024", func(s *logv1.VMSpec) { s.MemoryMib = 1024 }},
		{"--priority 0 --prebuild 0", func(s *logv1.VMSpec) { s.Priority, s.Prebuild = 0, 0 }},
		{"--label b=2 --label a=3", func(s *logv1.VMSpec) { s.Labels = map[string]string{"a": "3", "b": "2"} }},
		{"--restart --restart-policy never", func(s *logv1.VMSpec) { s.Restart = logv1.RestartPolicy_RESTART_POLICY_NEVER }},
		{"--on-update restart", func(s *logv1.VMSpec) { s.OnUpdate = logv1.OnUpdate_ON_UPDATE_RESTART }},
		{"--cmdline=", func(s *logv1.VMSpec) { s.GetImage().Cmdline = "" }},
		{"--kernel new", func(s *logv1.VMSpec) { s.GetImage().Kernel = &logv1.Artifact{} }},
		{"--disk name=x,size=1", func(s *logv1.VMSpec) {
			s.GetImage().Disks = []*logv1.Disk{{Name: "x", SizeMib: 1}}
			s.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED // else the disk would be lost with its host
		}},
		{"--disk name=x,size=1 --on-host-loss replace", func(s *logv1.VMSpec) {
			s.GetImage().Disks = []*logv1.Disk{{Name: "x", SizeMib: 1}}
		}},
		{"--process -- /bin/true", func(s *logv1.VMSpec) { s.Source = processSource("/bin/true") }},
	} {
		u := parseArgs(t, append([]string{"update", "web"}, strings.Fields(c.args)...)...).Update
		before := proto.CloneOf(vm)
		d, err := u.draftFromFlags(publicVM(vm))
		want := proto.CloneOf(vm.Spec)
		c.want(want)
		if err != nil || !proto.Equal(d.Spec, want) || !proto.Equal(vm, before) {
			t.Errorf("%s: %v\n got %v\nwant %v", c.args, err, d, want)
		}
	}
	for args, want := range map[string]string{
		"web":                            "nothing to change",
		"web --restart":                  "nothing to change",
		"":                               "the name of the VM is missing",
		"-f x --memory 1":                "-f replaces",
		"web --restart never --memory 1": "--restart-policy sets the policy",
		"web --env A=1":                  "--env is for --image and --process only",
	} {
		u := parseArgs(t, append([]string{"update"}, strings.Fields(args)...)...).Update
		drafts, err := u.readDrafts(&output.Terminal{})
		if err == nil && drafts == nil {
			_, err = u.draftFromFlags(publicVM(vm))
		}
		if err == nil || failure.AsFailure(err).Code != failure.ExitUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", args, err)
		}
	}
}

func publicVM(v *logv1.VM) *blixardv1.VM { return resource.VM(v, func(uint64) string { return "" }) }

func processSource(argv ...string) *logv1.VMSpec_Process {
	return &logv1.VMSpec_Process{Process: &logv1.Process{Argv: argv}}
}
