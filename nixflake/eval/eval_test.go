package eval_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/nixflake/eval"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

const system = "x86_64-linux"

// machine has a Nix store of its own, and a Git repository in dir/infra.
type machine struct {
	eval.Evaluator
	t         *testing.T
	dir, repo string
	env       []string

	mu sync.Mutex
	// evaluated has the subjects of the evaluations that have run.
	evaluated []string
	// around replaces the run of each evaluation, unless it is nil.
	around func(run func())
}

func newMachine(t *testing.T) *machine {
	t.Parallel()
	nix := testtier.Nix(t)
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = exec.Command("chmod", "-R", "u+w", dir).Run() }) // a store is read-only

	m := &machine{t: t, dir: dir, repo: dir + "/infra", env: []string{
		"PATH=" + filepath.Dir(nix) + ":" + os.Getenv("PATH"), "HOME=" + dir, "XDG_CACHE_HOME=" + dir + "/cache", "XDG_DATA_HOME=" + dir + "/data",
		"NIX_CONF_DIR=" + dir, "NIX_USER_CONF_FILES=", "NIX_STORE_DIR=" + dir + "/store", "NIX_STATE_DIR=" + dir + "/state", "NIX_LOG_DIR=" + dir + "/log",
		"NIX_CONFIG=experimental-features = nix-command flakes\nbuild-hook =\nsandbox = false\nsubstituters =\nflake-registry =\nbuild-users-group =",
		"GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a@b", "GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a@b",
	}}
	m.Evaluator = eval.Evaluator{CacheDir: dir + "/answers", Jobs: 2}
	m.Run = func(ctx context.Context, c eval.Command) (out string, err error) {
		c.Env = slices.Concat(m.env, c.Env)
		run := func() { out, err = eval.Local(nix)(ctx, c) }
		subject, isEvaluation := strings.CutPrefix(c.What, "the evaluation of ")
		if isEvaluation {
			m.mu.Lock()
			m.evaluated = append(m.evaluated, subject)
			m.mu.Unlock()
		}
		if isEvaluation && m.around != nil {
			m.around(run)
		} else {
			run()
		}
		return out, err
	}

	if err := os.Mkdir(m.repo, 0o755); err != nil {
		t.Fatal(err)
	}
	m.sh("git init -qb main")
	return m
}

// sh runs a script in the repository.
func (m *machine) sh(script string) string {
	m.t.Helper()
	var stderr strings.Builder
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = m.repo
	cmd.Env = append(os.Environ(), m.env...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		m.t.Fatalf("%s: %v\n%s", script, err, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// writeFlake writes a flake.nix below the repository. In outputs, `vm DATA` is a stand-in for a NixOS system.
func (m *machine) writeFlake(dir, head, outputs string) {
	m.t.Helper()
	text := `{ ` + head + ` outputs = { self, ... }@inputs: let
		runnerFor = system: data: derivation { name = "runner"; builder = "/bin/sh"; inherit system data; };
		runner = runnerFor "` + system + `";
		vmFor = system: data: { config.microvm = { hypervisor = "qemu"; vcpu = 1; mem = 512; declaredRunner = runnerFor system data; }; };
		vm = vmFor "` + system + `";
	in { ` + outputs + ` }; }`

	dir = filepath.Join(m.repo, dir)
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/flake.nix", []byte(text), 0o644)); err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) commitFlake(outputs string) {
	m.t.Helper()
	m.writeFlake(".", "", outputs)
	m.sh("git add .; git commit -qm flake")
}

func (m *machine) evaluate(ref string, req *blixardv1.EvaluateFlakeRequest) (*eval.Result, error) {
	flake, err := m.Open(m.t.Context(), ref)
	if err != nil {
		return nil, err
	}
	return flake.Evaluate(m.t.Context(), eval.Query{System: system, Request: req})
}

func (m *machine) plan(ref string) *eval.Result {
	m.t.Helper()
	result, err := m.evaluate(ref, &blixardv1.EvaluateFlakeRequest{DryRun: true})
	if err != nil {
		m.t.Fatalf("%s: %v", ref, err)
	}
	return result
}

// wantEvaluated checks the evaluations since its last call.
func (m *machine) wantEvaluated(when string, want ...string) {
	m.t.Helper()
	slices.Sort(m.evaluated)
	if !slices.Equal(m.evaluated, want) {
		m.t.Errorf("%s: evaluated %q, want %q", when, m.evaluated, want)
	}
	m.evaluated = nil
}

func (m *machine) storeHas(name string) bool {
	return m.sh("mkdir -p ../store; find ../store -name "+name) != ""
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
}

func namesOf(result *eval.Result) (names []string) {
	for _, vm := range result.VMs {
		names = append(names, vm.Name)
	}
	return names
}

func TestDerivationIsThatOfNixBuild(t *testing.T) {
	m := newMachine(t)
	outputs := `nixosConfigurations.web = vm [ (self + /secrets.yaml) ./link (builtins.readFile ../file) (builtins.pathExists ../module/file)
		self.shortRev or self.dirtyShortRev or "" self.lastModified ];`
	m.writeFlake("my vms", "", strings.Replace(outputs, "self + /secrets.yaml", `self + "/secrets.yaml"`, 1))
	m.writeFlake("vms", "", outputs)
	m.sh(`git init -q ../module; (cd ../module; echo a >file; git add .; git commit -qm a)
		git -c protocol.file.allow=always submodule -q add ../module module
		echo a >file; mkdir vms/below; for dir in vms "my vms"; do echo a >"$dir/secrets.yaml"; ln -s ../file "$dir/link"; done
		git add .; git commit -qm a; echo private >vms/secret.key; chmod 600 vms/secret.key`)

	refs := []string{"%s/vms", "%s/my vms", "%s/vms/below", "%s/vms?submodules=1", "git+file://%s?dir=vms", "git+file://%s?dir=vms&ref=main"}
	for _, state := range []string{"true", "echo dirty >file"} {
		m.sh(state)
		status := m.sh("git status --short")
		for _, ref := range refs {
			ref = fmt.Sprintf(ref, m.repo)
			got := m.plan(ref).VMs[0].Spec.GetFlake().Derivation
			if want := m.sh("nix path-info --derivation '" + ref + "#nixosConfigurations.web.config.microvm.declaredRunner'"); got != want {
				t.Errorf("after %q, %s has the derivation %s, and Nix has %s", state, ref, got, want)
			}
		}
		if m.storeHas("secret.key") || m.sh("git status --short") != status {
			t.Errorf("after %q, the untracked key is in the store, or a file has changed", state)
		}
	}
}

func TestFlakeMayBeLarge(t *testing.T) {
	m := newMachine(t)
	m.sh("truncate -s 70M image")
	m.commitFlake(`nixosConfigurations.web = vm "${self}/image";`)
	m.plan(m.repo)
}

func TestVMsAreFoundInAllOutputs(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`
		blixard = { project = "shop"; typo = 1; vms.declared = { systems.` + system + ` = vm 1; priority = 5; }; vms.package.replicas = 2; };
		packages.` + system + ` = { package = runner 2; laptop = runner 3; foreign = runner 4; };
		nixosConfigurations = {
			"db.example.org" = vm (builtins.trace "warning: erofs is blacklisted" 5);
			both = vm 6;
			foreign = vmFor "aarch64-linux" 7;
			pi = vmFor "aarch64-linux" (throw "it must not be evaluated");
			laptop.config = { };
			"me@host".config.microvm.vms = {
				mail = { config = vm 8; restartIfChanged = false; };
				both = { flake = self; autostart = false; };
			};
		};`)

	result := m.plan(m.repo)
	var got []string
	for _, vm := range result.VMs {
		flake := vm.Spec.GetFlake()
		got = append(got, fmt.Sprint(flake.Attribute, " ", flake.StorePath != "", vm.Options, vm.Ignored, vm.Warnings))
	}
	want := []string{
		`both true [] [microvm.vms.both.autostart] []`,
		`"db.example.org" true [] [] [erofs is blacklisted]`,
		`declared true [blixard.vms.declared.priority] [] []`,
		`foreign true [] [] []`,
		`nixosConfigurations."me@host".config.microvm.vms.mail true [] [microvm.vms.mail.restartIfChanged] []`,
		`packages.x86_64-linux.package true [blixard.vms.package.replicas] [] []`,
		`pi false [] [] []`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if summary := result.Summary; summary.Project != "shop" || !slices.Equal(summary.Ignored, []string{"blixard.typo"}) {
		t.Errorf("the summary is %v", summary)
	}

	// A VM has the same system by its name and by its attribute, and is not evaluated again.
	m.evaluated = nil
	for _, vm := range result.VMs {
		flake := vm.Spec.GetFlake()
		for _, attribute := range []string{flake.Attribute, ""} {
			one, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{Attributes: map[string]string{vm.Name: attribute}})
			if err != nil || one.VMs[0].Spec.GetFlake().StorePath != flake.StorePath {
				t.Errorf("%s with the attribute %q: %v, %v", vm.Name, attribute, one, err)
			}
			if attribute != "" {
				m.wantEvaluated(attribute)
			}
			m.evaluated = nil
		}
	}
	_, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{Attributes: map[string]string{"none": ""}})
	wantError(t, err, "has no microVM none")
}

func TestOptionsBecomeFieldsOfTheSpec(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations.web = vm 1; blixard.vms.web = {
		priority = -5; backupSystem = false; restartPolicy = "on-failure"; require.zone = "a"; copies = null;
		interfaces = [ { ports = [ { guestPort = 53; protocol = "udp"; } ]; send.bytesPerSecond = 1099511627776; } ];
		health = { agent = { }; tcp = null; interval = "1m30s"; };
	};`)
	const text = `priority: -5 backup_system: false restart_policy: RESTART_POLICY_ON_FAILURE require { key: "zone" value: "a" }
		interfaces { ports { guest_port: 53 protocol: PROTOCOL_UDP } send { bytes_per_second: 1099511627776 } }
		health { agent {} interval { seconds: 90 } }`

	got := m.plan(m.repo).VMs[0].Spec
	got.Source = nil
	want := &blixardv1.VMSpec{}
	if err := prototext.Unmarshal([]byte(text), want); err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v, want %v (%v)", got, want, err)
	}
}

func TestWrongOptionIsNamed(t *testing.T) {
	m := newMachine(t)
	for _, c := range []struct{ definition, want string }{
		{`vms.web.helth = null`, `vms.web.helth does not exist`},
		{`vms.web.health.tcp.prot = 80`, `vms.web.health.tcp.prot does not exist`},
		{`vms.web.interfaces = [ { } { ports = [ { host_port = 80; } ]; } ]`, `vms.web.interfaces[1].ports[0].host_port does not exist`},
		{`vms.web.secrets = [ { variable = "A"; } ]`, `vms.web.secrets[0].variable does not exist`},
		{`vms.web.secrets = [ { mode = 400; } ]`, `vms.web.secrets[0].mode must be a string`},
		{`vms.web.secrets.smtp = { }`, `vms.web.secrets must be a list`},
		{`vms.web.health.interval = 5`, `vms.web.health.interval must be a duration`},
		{`vms.web.health = { agent = { }; tcp.port = 80; }`, `vms.web.health.tcp can't be combined with agent`},
		{`vms.web.onHostLoss = "unspecified"`, `vms.web.onHostLoss must be "replace" or "wait"`},
		{`vms.web.dependsOn.db = "up"`, `vms.web.dependsOn.db must be "completed" or`},
		{`vms.web.copies = 4294967298`, `vms.web.copies must be smaller`},
		{`vms.web = [ ]`, `vms.web must be an attribute set`},
		{`project = 1`, `project must be a string`},
	} {
		m.commitFlake("nixosConfigurations.web = vm 1; blixard." + c.definition + ";")
		_, err := m.evaluate(m.repo, nil)
		wantError(t, err, "the option blixard."+c.want)
	}
}

func TestEachVersionIsEvaluatedOnce(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = { db = vm 1; web = vm self.rev or ""; host.config.microvm.vms.mail.config = vm 2; };`)
	all := []string{"db", "host", "mail", "the flake", "web"}
	first := m.plan(m.repo)
	m.wantEvaluated("the first plan", all...)

	m.sh("echo a >untracked; nix-store --gc")
	m.plan(m.repo)
	m.wantEvaluated("after a garbage collection")

	onlyWeb := &blixardv1.EvaluateFlakeRequest{Selection: &blixardv1.VMSelection{Only: []string{"web"}}}
	for _, want := range [][]string{{"web"}, nil} {
		result, err := m.evaluate(m.repo, onlyWeb)
		if err != nil {
			t.Fatal(err)
		}
		m.wantEvaluated("a derivation is needed", want...)
		m.sh("nix-store --check-validity " + result.VMs[0].Spec.GetFlake().Derivation)
	}

	skipsDB := &blixardv1.EvaluateFlakeRequest{DryRun: true, Selection: &blixardv1.VMSelection{Skip: []string{"db"}}}
	if result, err := m.evaluate(m.repo, skipsDB); err != nil || !slices.Equal(result.Summary.Skipped, []string{"db"}) {
		t.Fatalf("%v, %v", result, err)
	}
	m.wantEvaluated("with a skipped VM")

	imports := map[string]*blixardv1.ImportedPaths{"db": {Paths: []*blixardv1.ImportedPath{{Path: "/srv", Image: "srv.img"}}}}
	if _, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{DryRun: true, Imports: imports}); err != nil {
		t.Fatal(err)
	}
	m.wantEvaluated("with an import", "db")

	m.sh("git commit -q --allow-empty -m 'the same files'")
	if second := m.plan(m.repo); second.VMs[2].Spec.GetFlake().StorePath == first.VMs[2].Spec.GetFlake().StorePath {
		t.Error("web has the system of the earlier revision")
	}
	m.wantEvaluated("after a commit", all...)
}

func TestChangeDuringEvaluationDoesNotPoisonTheCache(t *testing.T) {
	m := newMachine(t)
	m.Jobs = 1
	m.sh("echo right >file")
	m.commitFlake(`nixosConfigurations.web = vm (builtins.readFile ./file);`)
	want := m.sh("nix eval --raw .#nixosConfigurations.web.config.microvm.declaredRunner.drvPath")

	m.around = func(run func()) {
		m.sh("echo wrong >file")
		run()
	}
	_, err := m.evaluate(m.repo, nil)
	wantError(t, err, "has changed during the command")

	m.sh("git checkout -q file")
	m.around = func(run func()) {
		m.sh("echo wrong >file")
		run()
		m.sh("git checkout -q file")
	}
	m.plan(m.repo)

	m.around = nil
	if got := m.plan(m.repo).VMs[0].Spec.GetFlake().Derivation; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestBrokenConfigurationsAreToldFromVMs(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = let typo = rest: { config = throw "no such option"; extendModules = _: rest; }; in {
		web = vm 1;
		laptop = throw "a missing file";
		desktop = typo { config = { }; };
		pi = typo (vmFor "aarch64-linux" 2);
		db = typo (vm 3);
		mail = vm (throw "a failed assertion");
	};`)
	evaluate := func(only, skip string) (*eval.Result, error) {
		selection := &blixardv1.VMSelection{Only: strings.Fields(only), Skip: strings.Fields(skip)}
		return m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{Selection: selection})
	}

	result, err := evaluate("", "db mail")
	if err != nil {
		t.Fatal(err)
	}
	var broken []string
	for _, c := range result.Summary.Broken {
		broken = append(broken, fmt.Sprint(c.Name, " ", c.MayHaveVms))
	}
	if want := []string{"db false", "desktop false", "laptop true", "pi false"}; !slices.Equal(broken, want) || !slices.Equal(namesOf(result), []string{"web"}) {
		t.Errorf("the VMs are %q, and broken are %q; want %q", namesOf(result), broken, want)
	}

	for _, c := range []struct{ only, skip, want string }{
		{skip: "mail", want: "no such option"},
		{skip: "db", want: "a failed assertion"},
		{only: "hosted", want: "a missing file"},
	} {
		_, err := evaluate(c.only, c.skip)
		wantError(t, err, c.want)
	}

	// A failure may be transient.
	m.evaluated = nil
	if _, err := evaluate("", "db mail"); err != nil || !slices.Contains(m.evaluated, "laptop") || slices.Contains(m.evaluated, "web") {
		t.Errorf("evaluated %q: %v", m.evaluated, err)
	}
}

func TestOneNameOnAHostAndAtTheTopLevel(t *testing.T) {
	m := newMachine(t)
	// Like a result of nixosSystem, each has a function of its own. No VM is evaluated, because they are for other hosts.
	m.commitFlake(`nixosConfigurations = let system = n: vmFor "aarch64-linux" (throw "evaluated") // { extendModules = _: n; }; in {
		alpha.config.microvm.vms.web.config = system 1;
		beta.config.microvm.vms.web.evaluatedConfig = system 2;
		gamma.config.microvm.vms.web.flake.nixosConfigurations.web = system 3;
		own.config.microvm.vms.web.flake = self;
		same.config.microvm.vms.web.evaluatedConfig = self.nixosConfigurations.web;
		web = system 4;
	};`)
	short := strings.NewReplacer("nixosConfigurations.", "", ".config.microvm.vms.", "/")
	from := func(host string) string { return "nixosConfigurations." + host + ".config.microvm.vms.web" }

	for name, c := range map[string]struct{ host, deployed, want, refusal string }{
		"the other systems are reported":      {want: "web[alpha/web beta/web gamma/web]"},
		"a host selects its own":              {host: "beta", want: "beta/web[]"},
		"also from another flake":             {host: "gamma", want: "gamma/web[]"},
		"a host may list the same system":     {host: "own", want: "web[]"},
		"an existing VM keeps its host":       {deployed: from("beta"), want: "beta/web[alpha/web gamma/web own/web same/web]"},
		"its system may move to the top":      {deployed: from("same"), want: "web[alpha/web beta/web gamma/web]"},
		"its host may not drop it":            {deployed: from("gone"), refusal: "web was deployed from the host gone"},
		"a VM of the top level does not move": {host: "alpha", deployed: "web", refusal: "web was deployed from web"},
	} {
		t.Run(name, func(t *testing.T) {
			selection := &blixardv1.VMSelection{Host: c.host}
			if c.deployed != "" {
				selection.Deployed = map[string]string{"web": c.deployed}
			}
			result, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{DryRun: true, Selection: selection})
			if c.refusal != "" {
				wantError(t, err, c.refusal)
				return
			}
			if err != nil || len(result.VMs) != 1 {
				t.Fatal(result, err)
			}
			if got := short.Replace(fmt.Sprint(result.VMs[0].Spec.GetFlake().Attribute, result.VMs[0].Ignored)); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

func TestOneNameOnSeveralHosts(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`nixosConfigurations = {
		alpha.config.microvm.vms = { dev.config = vm 1; web.flake = self; };
		beta.config.microvm.vms = { dev.config = vm 2; mail.config = vm 3; };
		broken = throw "a typo";
		web = vm 4;
	};`)
	short := strings.NewReplacer("nixosConfigurations.", "", ".config.microvm.vms.", "/")
	from := func(host, name string) map[string]string {
		return map[string]string{name: "nixosConfigurations." + host + ".config.microvm.vms." + name}
	}

	for name, c := range map[string]struct {
		host, skip string
		deployed   map[string]string
		// want has the attribute and the ignored settings of each VM.
		want, refusal string
	}{
		"a new VM needs a choice":         {refusal: "have a VM named dev: alpha, beta"},
		"a skipped VM needs none":         {skip: "dev", want: "beta/mail[] web[]"},
		"a host selects what it lists":    {host: "alpha", want: "alpha/dev[] web[]"},
		"and nothing else":                {host: "beta", want: "beta/dev[] beta/mail[]"},
		"an existing VM keeps its host":   {deployed: from("beta", "dev"), want: "beta/dev[alpha/dev] beta/mail[] web[]"},
		"also if another one is named":    {host: "alpha", deployed: from("beta", "dev"), refusal: "dev was deployed from the host beta"},
		"also if its host is broken":      {skip: "dev", deployed: from("broken", "mail"), refusal: "mail was deployed from the host broken"},
		"also if its host has dropped it": {skip: "dev", deployed: from("alpha", "mail"), refusal: "mail was deployed from the host alpha"},
		"a VM is not a host":              {host: "web", refusal: "has no microvm.vms"},
		"an unknown host is refused":      {host: "gamma", refusal: "has no nixosConfigurations.gamma"},
	} {
		t.Run(name, func(t *testing.T) {
			selection := &blixardv1.VMSelection{Host: c.host, Skip: strings.Fields(c.skip), Deployed: c.deployed}
			result, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{DryRun: true, Selection: selection})
			if c.refusal != "" {
				wantError(t, err, c.refusal)
				return
			}
			if err != nil {
				t.Fatal(err)
			}

			var vms []string
			for _, vm := range result.VMs {
				vms = append(vms, fmt.Sprint(vm.Spec.GetFlake().Attribute, vm.Ignored))
			}
			if got := short.Replace(strings.Join(vms, " ")); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}

	_, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{Attributes: map[string]string{"dev": ""}})
	wantError(t, err, "have a VM named dev: alpha, beta")
}

func TestFlakeWithoutVMsNamesItsRunners(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`packages.` + system + ` = { dev = runner 1 // { canShutdown = false; }; hello = runner 2; unfree = throw "no"; };`)

	if got := m.plan(m.repo).Summary.Runners; !slices.Equal(got, []string{"dev"}) {
		t.Errorf("got %q", got)
	}
}

func TestVMOfABrokenHostGetsTheErrorOfNix(t *testing.T) {
	m := newMachine(t)
	m.commitFlake(`blixard.vms.web.priority = 5; nixosConfigurations.host = throw "a missing file";`)

	_, err := m.evaluate(m.repo, &blixardv1.EvaluateFlakeRequest{})
	wantError(t, err, "a missing file")
}

func TestNixConfigIsReportedAndNotApplied(t *testing.T) {
	for name, acceptance := range map[string]string{
		"nix.conf":       `printf '%s\n' 'experimental-features = flakes' 'accept-flake-config = true' >../nix.conf`,
		"earlier answer": `mkdir -p ../data/nix; echo '{"max-call-depth": {"5": true}}' >../data/nix/trusted-settings.json`,
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.writeFlake(".", "nixConfig.max-call-depth = 5;", `nixosConfigurations.web = vm (let f = n: if n == 0 then 0 else 1 + f (n - 1); in f 50);`)
			m.sh("git add .; " + acceptance)
			m.sh("nix eval .#nixosConfigurations.web.config.microvm.declaredRunner.drvPath 2>&1 | grep -q max-call-depth.exceeded")

			if got := m.plan(m.repo).Summary.Ignored; !slices.Equal(got, []string{"nixConfig.max-call-depth"}) {
				t.Errorf("reported %q", got)
			}
		})
	}
}

func TestPrivateSourcesNeedConsentBeforeTheirCopy(t *testing.T) {
	m := newMachine(t)
	m.writeFlake("../middle", `inputs.keys = { url = "path:`+m.dir+`/keys"; flake = false; };`, `key = "${inputs.keys}/id.key";`)
	m.writeFlake(".", `inputs.middle.url = "git+file://`+m.dir+`/middle";`, `nixosConfigurations.web = vm inputs.middle.key;`)
	m.sh("mkdir ../keys; echo private >../keys/id.key; git add .; cd ../middle; git init -q; git add .; git commit -qm a")

	var asked []string
	errNo := errors.New("no")
	m.Consent = func(_ string, sources []string) error {
		asked = sources
		return errNo
	}
	wantNoCopy := func(ref, refusal string, sources ...string) {
		t.Helper()
		asked = nil
		_, err := m.evaluate(ref, nil)
		wantError(t, err, refusal)
		if !slices.Equal(asked, sources) || m.storeHas("*.key") {
			t.Errorf("%s: asked for %q, want %q; the store has a key: %t", ref, asked, sources, m.storeHas("*.key"))
		}
	}

	wantNoCopy(m.repo, "missing or outdated")
	m.sh("test ! -e flake.lock; nix flake lock; nix-store --gc")
	wantNoCopy(m.repo, "no", "the input git+file://"+m.dir+"/middle", "the input path:"+m.dir+"/keys")

	m.sh("echo private >untracked.key; cp -r . ../plain; rm -r ../plain/.git")
	wantNoCopy("path:"+m.repo, "no", "all files in "+m.repo+", which is read without Git")
	wantNoCopy(m.dir+"/plain", "no", "all files in "+m.dir+"/plain, which is read without Git")

	m.Consent = func(string, []string) error { return nil }
	m.plan(m.repo)
	if !m.storeHas("id.key") || m.storeHas("untracked.key") {
		t.Error("with consent, the store must have the input, and no untracked file")
	}
}

func TestInputWithAnAccessTokenNeedsConsent(t *testing.T) {
	m := newMachine(t)
	m.sh(`echo 'access-tokens = example.org=a github.com=b' >../nix.conf
		echo '{"nodes": {"keys": {"locked": {"type": "github", "owner": "me", "repo": "keys"}}}}' >flake.lock`)
	m.commitFlake("")
	m.Consent = func(_ string, sources []string) error { return fmt.Errorf("asked for %q", sources) }

	_, err := m.evaluate(m.repo, nil)
	wantError(t, err, `asked for ["the input github:me/keys, which Nix reads with your access token"]`)
}

func TestUntrackedFlakeIsExplained(t *testing.T) {
	m := newMachine(t)
	m.sh("git commit -q --allow-empty -m a")
	m.writeFlake(".", "", "")
	_, err := m.evaluate(m.repo, nil)
	wantError(t, err, "only tracked files")
}

func TestGitConfigurationRunsNoCommand(t *testing.T) {
	m := newMachine(t)
	m.sh(`echo '* filter=evil' >.gitattributes`)
	m.commitFlake(`nixosConfigurations.web = vm 1;`)
	m.sh(`echo >>flake.nix; for key in core.fsmonitor filter.evil.clean filter.evil.smudge; do git config $key "touch $PWD/../ran; cat"; done`)
	m.plan(m.repo)
	m.sh("test ! -e ../ran")
}
