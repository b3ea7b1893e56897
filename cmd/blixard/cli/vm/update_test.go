package vm

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// commands are those of 'blixard vm', and run.
type commands struct {
	Cmd
	Run RunCmd `cmd:""`
}

// parseArgs parses a command line with kong.
func parseArgs(t *testing.T, args ...string) *commands {
	t.Helper()
	var cmd commands
	k, err := kong.New(&cmd, LongHelp)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := k.Parse(args); err != nil {
		t.Fatalf("%q: %v", args, err)
	}
	return &cmd
}

func TestFlakeFlagPacksLocalPaths(t *testing.T) {
	for text, want := range map[string]struct{ ref, attribute string }{
		".#web":                       {ref: ".", attribute: "web"},
		"./infra#web":                 {ref: "./infra", attribute: "web"},
		"../infra":                    {ref: "../infra"},
		"/srv/infra#a.b.c":            {ref: "/srv/infra", attribute: "a.b.c"},
		"path:./infra#web":            {ref: "path:./infra", attribute: "web"},
		"#web":                        {ref: ".", attribute: "web"},
		"github:me/infra#web":         {ref: "github:me/infra", attribute: "web"},
		"git+https://x/y?dir=z&rev=a": {ref: "git+https://x/y?dir=z&rev=a"},
	} {
		d, err := parseArgs(t, "create", "web", "--flake", text, "--memory", "1024").Create.draftFromFlags()
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		f := d.Spec.GetFlake()
		if f.GetRef() != want.ref || f.GetAttribute() != want.attribute || d.Spec.MemoryBytes != 1<<30 {
			t.Errorf("%s: %v", text, f)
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
	vm := &blixardv1.VM{Name: "web", Labels: map[string]string{"a": "1"}, Spec: &blixardv1.VMSpec{
		Vcpus: 2, MemoryBytes: 512 << 20, Priority: 5, Prebuild: 2, StopGrace: durationpb.New(time.Second),
		RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS, OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
		Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: &blixardv1.ImageRef{Digest: "k"}, Cmdline: "quiet"}},
	}}
	for _, c := range []struct {
		args string
		want func(*blixardv1.VMSpec)
	}{
		{"--memory 1024", func(s *blixardv1.VMSpec) { s.MemoryBytes = 1 << 30 }},
		{"--memory 1.5GiB", func(s *blixardv1.VMSpec) { s.MemoryBytes = 1536 << 20 }},
		{"--priority 0 --prebuild 0", func(s *blixardv1.VMSpec) {
			s.Priority = 0
			s.Prebuild = 0
		}},
		{"--now --restart no", func(s *blixardv1.VMSpec) { s.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER }},
		{"--on-update restart", func(s *blixardv1.VMSpec) { s.OnUpdate = blixardv1.OnUpdate_ON_UPDATE_RESTART }},
		{"--on-lease-end kill", func(s *blixardv1.VMSpec) { s.OnLeaseEnd = blixardv1.OnLeaseEnd_ON_LEASE_END_KILL }},
		{"--cmdline=", func(s *blixardv1.VMSpec) { s.GetBoot().Cmdline = "" }},
		{"--kernel new", func(s *blixardv1.VMSpec) { s.GetBoot().Kernel = &blixardv1.ImageRef{} }},
		{"--disk name=x,size=1", func(s *blixardv1.VMSpec) {
			s.GetBoot().Disks = []*blixardv1.Disk{{Name: "x", SizeBytes: 1 << 20}}
			s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED // else the disk would be lost with its host
		}},
		{"--disk name=x,size=1MiB --on-host-loss replace", func(s *blixardv1.VMSpec) {
			s.GetBoot().Disks = []*blixardv1.Disk{{Name: "x", SizeBytes: 1 << 20}}
		}},
		{"--process -- /bin/true", func(s *blixardv1.VMSpec) { s.Source = processSource("/bin/true") }},
	} {
		u := parseArgs(t, append([]string{"update", "web"}, strings.Fields(c.args)...)...).Update
		before := proto.CloneOf(vm)
		d, err := u.draftFromFlags(vm)
		want := proto.CloneOf(vm.Spec)
		c.want(want)
		if err != nil || !proto.Equal(d.Spec, want) || !maps.Equal(d.Labels, vm.Labels) || !proto.Equal(vm, before) {
			t.Errorf("%s: %v\n got %v\nwant %v", c.args, err, d, want)
		}
	}
	waiting := proto.CloneOf(vm)
	waiting.Spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	if d, err := parseArgs(t, "update", "web", "--volume", "data").Update.draftFromFlags(waiting); err != nil || d.Spec.OnHostLoss != waiting.Spec.OnHostLoss {
		t.Errorf("a new volume changes the policy wait: %v, %v", d, err)
	}
	d, err := parseArgs(t, "update", "web", "--label", "b=2", "--label", "a=3").Update.draftFromFlags(vm)
	if err != nil || !maps.Equal(d.Labels, map[string]string{"a": "3", "b": "2"}) || !proto.Equal(d.Spec, vm.Spec) || len(vm.Labels) != 1 {
		t.Errorf("--label: %v, %v", d, err)
	}
	for args, want := range map[string]string{
		"web":               "nothing to change",
		"web --now":         "nothing to change",
		"":                  "the name of the VM is missing",
		"-f x --memory 1":   "-f replaces",
		"web -v data:/data": "--volume with a path requires a container image",
		"web --env A=1":     "--env requires a container image or a process",
	} {
		u := parseArgs(t, append([]string{"update"}, strings.Fields(args)...)...).Update
		drafts, err := u.readDrafts(&output.Terminal{})
		if err == nil && drafts == nil {
			_, err = u.draftFromFlags(vm)
		}
		if err == nil || failure.AsFailure(err).Code != failure.ExitUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", args, err)
		}
	}
}

func processSource(argv ...string) *blixardv1.VMSpec_Process {
	return &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: argv}}
}

func TestUpdateChangesOneVariable(t *testing.T) {
	env := map[string]string{"PW": "old", "USER": "ann"}
	for _, spec := range []*blixardv1.VMSpec{
		{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}, Env: env}}},
		{Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: "web", Env: env}}},
	} {
		d, err := parseArgs(t, "update", "a", "--env", "PW=new").Update.draftFromFlags(&blixardv1.VM{Name: "a", Spec: spec})
		if err != nil {
			t.Fatal(err)
		}
		if got := mergeMaps(d.Spec.GetProcess().GetEnv(), d.Spec.GetImage().GetEnv()); !maps.Equal(got, map[string]string{"PW": "new", "USER": "ann"}) {
			t.Error(d.Spec)
		}
	}
}

func TestDryRunDoesNotReportWritableLayerAsReplaced(t *testing.T) {
	running := func(program *blixardv1.Program) *blixardv1.VM {
		boot := &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Program: program}}
		return &blixardv1.VM{Name: "web", EffectiveSpec: &blixardv1.VMSpec{Source: boot}}
	}
	old := running(&blixardv1.Program{Image: "app:2", WritableLayer: 2, KeptWritableLayers: []uint64{1}})
	newer := running(&blixardv1.Program{Image: "app:3", WritableLayer: 3})
	earlier := running(&blixardv1.Program{Image: "app:1", WritableLayer: 1})

	for _, c := range []struct {
		name         string
		answer       *blixardv1.VM
		validateOnly bool
		want         string
	}{
		{name: "new image", answer: newer, want: "The writable layer of web is replaced"},
		{name: "new image, validated", answer: newer, validateOnly: true, want: "The writable layer of web would be replaced"},
		{name: "earlier image", answer: earlier, want: "web returns to app:1"},
		{name: "earlier image, validated", answer: earlier, validateOnly: true, want: "web would return to app:1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var printed strings.Builder
			cli := &cmdclient.Client{Terminal: &output.Terminal{Err: &printed}}
			reportUpdate(cli, draft.Of(old), c.answer, c.validateOnly)

			if !strings.HasPrefix(printed.String(), c.want) {
				t.Errorf("got %q, want %q", &printed, c.want)
			}
			if c.validateOnly && strings.Contains(printed.String(), "rollback") {
				t.Errorf("got %q, but there is no change to roll back", &printed)
			}
		})
	}
}
