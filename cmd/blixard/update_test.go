package main

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// parseArgs parses a command line with kong.
func parseArgs(t *testing.T, args ...string) *CLI {
	t.Helper()
	var cli CLI
	k, err := kong.New(&cli)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := k.Parse(args); err != nil {
		t.Fatalf("%q: %v", args, err)
	}
	return &cli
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
		d, err := parseArgs(t, "vm", "create", "web", "--flake", text, "--memory", "1024").VM.Create.draftFromFlags()
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		f := d.spec.GetFlake()
		path := ""
		if len(d.refs) == 1 && d.refs[0].folder && d.refs[0].target == f.GetPacked() {
			path = d.refs[0].text
		}
		if f.GetRef() != want.ref || path != want.path || f.GetAttribute() != want.attribute || d.spec.MemoryMib != 1024 {
			t.Errorf("%s: %v, packed %q", text, f, path)
		}
	}
	for text, want := range map[string]string{"infra#web": "./infra", "me/infra": "github:me/infra"} {
		_, err := parseArgs(t, "vm", "create", "web", "--flake", text).VM.Create.draftFromFlags()
		var f *failure.Failure
		if !errors.As(err, &f) || f.Code != failure.ExitUsage || !strings.Contains(f.Next, want) {
			t.Errorf("%s: %v", text, err)
		}
	}
	if _, err := parseArgs(t, "vm", "create", "web", "--flake", ".", "--kernel", "x").VM.Create.draftFromFlags(); err == nil {
		t.Error("a flake with a kernel")
	}
}

func TestSpecFilePacksFlakePath(t *testing.T) {
	drafts, err := parseSpecs([]byte("name: a\nflake: {path: ./infra, attribute: web}"), "f", "/base")
	if err != nil || len(drafts[0].refs) != 1 || !drafts[0].refs[0].folder || drafts[0].refs[0].localPath() != "/base/infra" ||
		drafts[0].spec.GetFlake().GetPacked() != drafts[0].refs[0].target {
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
		u := parseArgs(t, append([]string{"vm", "update", "web"}, strings.Fields(c.args)...)...).VM.Update
		before := proto.CloneOf(vm)
		d, err := u.draftFromFlags(publicVM(vm))
		want := proto.CloneOf(vm.Spec)
		c.want(want)
		if err != nil || !proto.Equal(d.spec, want) || !proto.Equal(vm, before) {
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
		u := parseArgs(t, append([]string{"vm", "update"}, strings.Fields(args)...)...).VM.Update
		drafts, err := u.readDrafts(&terminal{})
		if err == nil && drafts == nil {
			_, err = u.draftFromFlags(publicVM(vm))
		}
		if err == nil || failure.AsFailure(err).Code != failure.ExitUsage || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", args, err)
		}
	}
}

func nodeName(id uint64) string { return fmt.Sprint("n", id) }

func publicVM(v *logv1.VM) *blixardv1.VM { return resource.VM(v, nodeName) }

func processSource(argv ...string) *logv1.VMSpec_Process {
	return &logv1.VMSpec_Process{Process: &logv1.Process{Argv: argv}}
}

// nixVM returns a Nix VM with spec generation 3. runs is the running generation, and has is the
// built one.
func nixVM(phase logv1.Phase, runs, has uint32, change ...func(*logv1.VM)) *logv1.VM {
	v := &logv1.VM{Name: "web", Uid: "1-1", Run: true, SpecGeneration: 3, Placement: &logv1.Placement{NodeId: 1, Node: "n1"},
		Spec:   &logv1.VMSpec{Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{}}},
		Status: &logv1.VMStatus{Phase: phase, Attempt: 1, SpecGeneration: runs, BuiltGeneration: has, Sequence: 10}}
	for _, f := range change {
		f(v)
	}
	return v
}

func TestBuildNotes(t *testing.T) {
	const up = logv1.Phase_PHASE_RUNNING
	with := func(v *logv1.VM) {
		v.Runner = &logv1.Runner{StorePath: "/nix/store/abc-web", ClosureBytes: 3 << 30, Nodes: []uint64{1}}
		v.PreparedNodes, v.Spec.Prebuild = []uint64{2}, 3
	}
	for want, v := range map[string]*logv1.VM{
		"": {Name: "a", Spec: &logv1.VMSpec{}, SpecGeneration: 1},
		"Runner: /nix/store/abc-web (3.0 GiB with its dependencies), on n1|Prepared on n2; pending on n2|The build should be prepared on 3 hosts, but only 1 others": nixVM(up, 3, 3, with),
		"Spec generation 3 is being built; the VM runs with 2 until then":                                                                                            nixVM(up, 2, 2),
		"Spec generation 3 is built, and takes effect at the next start (blixard vm restart web); the VM runs with 2":                                                nixVM(up, 2, 3),
		"Spec generation 3 could not be built; the VM runs with 2: the build of x failed: error: attribute x missing ...|vm rollback web": nixVM(up, 2, 2, func(v *logv1.VM) {
			v.Status.BuildMessage = "the build of x failed: error: attribute x missing\nerror: attribute x missing\n       at a.nix:1"
		}),
	} {
		notes := strings.Join(buildNotes(publicVM(v)), "\n")
		for w := range strings.SplitSeq(want, "|") {
			if !strings.Contains(notes, w) || want == "" && notes != "" {
				t.Errorf("want %s\n got %s", w, notes)
			}
		}
	}
}

func TestHistoryTable(t *testing.T) {
	now := time.Now()
	v := nixVM(logv1.Phase_PHASE_RUNNING, 2, 2)
	v.Spec.MemoryMib = 1024
	v.Spec.GetNixos().Modules = []*logv1.NixosModule{{Source: &logv1.NixosModule_FlakePart{FlakePart: "webserver"}}, {Source: &logv1.NixosModule_Inline{Inline: "{}"}}}
	generations := resource.Generations(v, []*logv1.Generation{
		{SpecGeneration: 2, Spec: &logv1.VMSpec{MemoryMib: 512, Source: &logv1.VMSpec_Flake{Flake: &logv1.Flake{
			Attribute: "web", From: &logv1.Flake_Packed{Packed: &logv1.Artifact{Digest: strings.Repeat("a", 64)}}}}},
			Runner: &logv1.Runner{StorePath: "/nix/store/abc-web", ClosureBytes: 1 << 30}, CreateTime: timestamppb.New(now.Add(-time.Hour))},
	}, nodeName)
	var b bytes.Buffer
	if err := historyTable(publicVM(v), generations, now).printTo(&b, true); err != nil {
		t.Fatal(err)
	}
	want := `
GENERATION   STATE              WHAT                              MEMORY   SIZE      REPLACED   RUNNER
3            newest, building   nixos webserver, 1 custom     1024Mi   -         -          -
2            running            flake packed sha256:aaaaaaaaaaaa#web   512Mi    1.0 GiB   60m        /nix/store/abc-web
'blixard vm rollback web [--to GENERATION]' restores an earlier spec.
`
	if strings.Join(strings.Fields(b.String()), " ") != strings.Join(strings.Fields(want), " ") {
		t.Errorf("%s", &b)
	}
}
