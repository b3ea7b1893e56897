package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/testtier"
)

// The stories about NixOS have one guest: the VM diary, which appends the lines of its clients to a file in /var.
// It is either the stand-in, or real NixOS from testdata/nixos-flake: see docs/dev/tests.md.

const (
	// nixOSInputsEnv has the inputs of testdata/nixos-flake: nixpkgs=REF microvm=REF agenix=REF.
	nixOSInputsEnv = "BLIXARD_NIXOS_INPUTS"
	// nixOSSubstitutersEnv has the binary caches for those inputs.
	nixOSSubstitutersEnv = "BLIXARD_NIXOS_SUBSTITUTERS"

	nixOSFlakeDir = "../../../testdata/nixos-flake"
	// diarySecret is the content of secret.age in that directory.
	diarySecret = "swordfish"
)

// diarySettings is the file settings.json of both flakes.
type diarySettings struct {
	Version string `json:"version"`
	// Port leads to the guest on each host. The hosts share one loopback, so the address survives a failover.
	// The flakes hide the port from Blixard, for which such hosts have no free one while the VM runs.
	Port int `json:"port"`
	// State has the shares etc and var, and the guest has a secret. If State is empty, /var is a volume.
	State string `json:"state"`
	// Gate is a file for which the build waits, or empty.
	Gate string `json:"gate"`

	// WebPort leads to nginx. Unless it is 0, a NixOS guest has shop.nix, which reads the other two.
	WebPort      int    `json:"webPort"`
	LatestKernel bool   `json:"latestKernel"`
	Fault        string `json:"fault"`
}

// diaryGuest is what differs between the stand-in and NixOS.
type diaryGuest interface {
	// prepare runs before the hosts start.
	prepare(s *diaryStory)
	// createFlake returns the directory of a flake that lacks only its settings.
	createFlake(s *diaryStory) string
	// installSecret writes the file below a directory for /etc with which the guest gets its secret.
	installSecret(etc string)
}

// diaryStory is three hosts and the flake of the VM diary.
type diaryStory struct {
	*nixCluster
	guest diaryGuest
	test  *testing.T
	// patience is the time for a build and a boot.
	patience time.Duration
	flake    string
	settings diarySettings
	// entries are those that the guest has confirmed.
	entries []string
}

// forEachGuest tells a story with the stand-in, and with real NixOS if the environment names its inputs.
func forEachGuest(t *testing.T, tell func(*diaryStory)) {
	testtier.SkipUnlessSlow(t)
	if os.Geteuid() != 0 || !fileExists(fusedisk.Device) {
		t.Skip("the stories need root and FUSE")
	}

	// A NixOS guest keeps a processor busy for minutes.
	hasNixOS := os.Getenv(nixOSInputsEnv) != ""
	if !hasNixOS {
		t.Parallel()
	}

	t.Run("stand-in", func(t *testing.T) { tell(startDiaryStory(t, standInGuest{})) })
	t.Run("nixos", func(t *testing.T) {
		if !hasNixOS {
			t.Skipf("%s is not set: see docs/dev/tests.md", nixOSInputsEnv)
		}
		tell(startDiaryStory(t, nixOSGuest{}))
	})
}

func startDiaryStory(t *testing.T, guest diaryGuest) *diaryStory {
	s := &diaryStory{nixCluster: newNixCluster(t), guest: guest, test: t, patience: bootTimeout}
	guest.prepare(s)

	// The hosts have no systemd, so the service of microvm.nix is never active.
	programs := t.TempDir()
	putFile(t, programs+"/systemctl", "#!/bin/sh\nshift 2\nfor unit; do echo ActiveState=inactive; echo; done\n")
	withSystemctl := func(o *options) {
		change := o.change
		o.change = func(i int, n *Node) {
			change(i, n)
			n.Env = append(n.Env, "PATH="+programs+":"+os.Getenv("PATH"))
		}
	}
	s.startHosts(t, 3, withFlags("--allow-path", s.ownDir), withSystemctl)
	s.bePatient()

	s.flake = guest.createFlake(s)
	s.settings = diarySettings{Version: "one", Port: freePort(t)}
	return s
}

func (s *diaryStory) bePatient() {
	s.commandLimit = s.patience + time.Minute
	s.env = append(s.env, "BLIXARD_TIMEOUT="+s.patience.String())
}

func (s *diaryStory) say(what string) {
	s.t.Helper()
	s.t.Log(time.Now().Format(time.TimeOnly), what)
}

// commitSettings changes the flake.
func (s *diaryStory) commitSettings() {
	orPanic(0, os.WriteFile(s.flake+"/settings.json", orPanic(json.Marshal(s.settings)), 0o644))
	s.commit(s.flake)
}

// deploy returns the arguments of a deploy of the flake.
func (s *diaryStory) deploy(flags ...string) []string {
	return append([]string{"deploy", "-y", s.flake, "--boot-timeout", s.patience.String()}, flags...)
}

// loseLaptop deletes the flake and the client's store.
func (s *diaryStory) loseLaptop() {
	orPanic(0, os.RemoveAll(s.flake))
	s.client.wipeStore()
}

// ask sends a line to the guest, and returns the lines of its answer.
func (s *diaryStory) ask(line string) ([]string, error) {
	conn, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", s.settings.Port))
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	// QEMU accepts a connection before the guest has a network, and then retries only slowly.
	timeout := 15 * time.Second
	if line != "" {
		timeout = RequestTimeout
	}
	_ = conn.SetDeadline(time.Now().Add(timeout))
	if _, err := fmt.Fprintln(conn, line); err != nil {
		return nil, err
	}
	answer, err := io.ReadAll(conn)
	return strings.Fields(string(answer)), err
}

func (s *diaryStory) wantedAnswer(version string) []string {
	secret := ""
	if s.settings.State != "" {
		secret = diarySecret
	}
	return append([]string{"version=" + version, "secret=" + secret}, s.entries...)
}

// expectAnswer waits for the first answer of the guest, which must have a version, the secret, and all entries.
func (s *diaryStory) expectAnswer(version string) {
	s.t.Helper()
	var answer []string
	s.Eventually(s.patience, "the guest answers", func() (err error) {
		answer, err = s.ask("")
		if err == nil && len(answer) == 0 {
			return io.ErrUnexpectedEOF
		}
		return err
	})
	if want := s.wantedAnswer(version); !slices.Equal(answer, want) {
		s.t.Fatalf("the guest answers %q, want %q", answer, want)
	}
}

// write adds an entry to the diary of a guest that has answered.
func (s *diaryStory) write(entry string) {
	s.t.Helper()
	answer, err := s.ask(entry)
	if err != nil || !slices.Contains(answer, entry) {
		s.t.Fatalf("the guest has not confirmed %s, and answers %q: %v", entry, answer, err)
	}
	s.entries = append(s.entries, entry)
}

// runOriginal builds the VM on a machine and starts it in a directory, as the host module of microvm.nix does.
func (s *diaryStory) runOriginal(host *nixMachine, dir string) (shutDown func()) {
	s.t.Helper()
	const attribute = "#nixosConfigurations.diary.config.microvm.declaredRunner"
	runner := host.run("nix", "build", "--print-out-paths", "--out-link", s.ownDir+"/result", s.flake+attribute)
	if s.nixDir == "/nix" { // a take-over accepts such a link only into the usual store
		orPanic(0, os.Symlink(runner, host.path(dir)+"/current"))
	}

	script := host.run("cat", runner+"/bin/microvm-run") // a link within the store of the host
	if os.Getenv("BLIXARD_KVM") != "yes" {
		script = strings.NewReplacer("'-enable-kvm'", "", "-enable-kvm", "", "accel=kvm:tcg", "accel=tcg",
			"host,+x2apic,-sgx", "max", " reboot=t", " reboot=t"+timerArgs()).Replace(script)
	}

	// The end of the PID namespace also ends each virtiofsd.
	const service = `cd "$0"
		"$2"/bin/virtiofsd-run &
		for socket in $(cat "$2"/share/microvm/virtiofs/*/socket); do until [ -S "$socket" ]; do sleep 0.1; done; done
		bash -c "$1"`
	console := orPanic(os.Create(filepath.Join(s.t.TempDir(), "console")))
	defer console.Close()
	original := host.command("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec", service, dir, script, runner)
	original.Stdout = console
	original.Stderr = console
	ended := startUntilEndOfTest(s.t, original)
	s.t.Cleanup(func() {
		if s.t.Failed() {
			s.t.Logf("--- the end of the original's console\n%s", tailOf(string(orPanic(os.ReadFile(console.Name()))), 3000))
		}
	})

	return func() {
		s.t.Helper()
		shutdown := host.command("sh", "-ec", `cd "$0"; exec "$1"/bin/microvm-shutdown`, dir, runner)
		orPanic(shutdown.StdinPipe()) // the script ends with its input
		startUntilEndOfTest(s.t, shutdown)
		select {
		case <-ended:
		case <-time.After(s.patience):
			s.t.Fatal("the original does not shut down")
		}
	}
}

// startUntilEndOfTest starts a command, which is killed at the end of the test.
func startUntilEndOfTest(t testing.TB, cmd *exec.Cmd) (ended <-chan struct{}) {
	orPanic(0, cmd.Start())
	done := make(chan struct{})
	go func() {
		_ = cmd.Wait() // the caller checks the effects
		close(done)
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // fails if it has ended
		<-done
	})
	return done
}

// standInGuest is the test guest, in a runner of testdata/runner-flake.
type standInGuest struct{}

// standInDiary has the options of testdata/nixos-flake/diary.nix. The test guest has no DHCP client.
const standInDiary = `nixosConfigurations.diary =
	let
		settings = builtins.fromJSON (builtins.readFile ./settings.json);
		hasShares = settings.state != "";
		share = name: { proto = "virtiofs"; tag = name; source = "${settings.state}/${name}"; mountPoint = "/${name}"; };
	in
	guest {
		boot = "booted";
		microvm = {
			interfaces = [ { type = "user"; id = "own"; mac = "02:00:00:00:00:01"; } ];
			shares = [ { proto = "virtiofs"; tag = "store"; source = builtins.storeDir; mountPoint = "/nix/.ro-store"; } ]
				++ (if hasShares then [ (share "etc") (share "var") ] else [ ]);
			volumes = if hasShares then [ ] else [ { image = "var.img"; mountPoint = "/var"; size = 32; fsType = "ext4"; } ];
		};
		lines = ''
			gate=${settings.gate}
			net='-netdev user,id=own,hostfwd=tcp:127.0.0.1:${toString settings.port}-:8080 -device virtio-net-device,netdev=own,mac=02:00:00:00:00:01'
			append="$append blixard.diary=${settings.version} ip=10.0.2.15::10.0.2.2:255.255.255.0::own0:off ifname=own0:02:00:00:00:00:01"
		'';
	};`

func (standInGuest) prepare(*diaryStory) {}

func (standInGuest) createFlake(s *diaryStory) string {
	return s.projectFlake(standInDiary, append(bootingLines(s.test), virtiofsdLine(s.test))...)
}

func (standInGuest) installSecret(etc string) {
	orPanic(0, os.WriteFile(etc+"/secret", []byte(diarySecret), 0o600))
}

// nixOSGuest is testdata/nixos-flake.
type nixOSGuest struct{}

func (nixOSGuest) prepare(s *diaryStory) {
	// Each machine hides /nix with its own store, because the programs of nixpkgs work only there.
	program := orPanic(filepath.EvalSymlinks(s.nixPrograms + "/nix"))
	if !fileExists("/nix") || strings.HasPrefix(program, "/nix/") {
		s.test.Fatal("the stories with NixOS need the directory /nix as a mount point, and a Nix outside of it, such as that of scripts/nix")
	}
	s.nixDir = "/nix"
	s.substituters = os.Getenv(nixOSSubstitutersEnv)
	s.patience = 40 * time.Minute
}

func (nixOSGuest) createFlake(s *diaryStory) string {
	dir := filepath.Join(s.t.TempDir(), "flake")
	orPanic(0, os.CopyFS(dir, os.DirFS(nixOSFlakeDir)))
	orPanic(0, os.Remove(dir+"/host-key"))

	text := string(orPanic(os.ReadFile(dir + "/flake.nix")))
	for _, input := range strings.Fields(os.Getenv(nixOSInputsEnv)) {
		name, ref, _ := strings.Cut(input, "=")
		text = strings.ReplaceAll(text, `"@`+name+`@"`, `"`+ref+`"`)
	}
	if strings.Contains(text, `"@`) {
		s.t.Fatalf("%s must have the form nixpkgs=REF microvm=REF agenix=REF", nixOSInputsEnv)
	}
	orPanic(0, os.WriteFile(dir+"/flake.nix", []byte(text), 0o644))

	s.commit(dir)
	s.client.run("nix", "flake", "lock", dir)
	return dir
}

func (nixOSGuest) installSecret(etc string) {
	orPanic(0, os.Mkdir(etc+"/ssh", 0o755))
	orPanic(0, os.WriteFile(etc+"/ssh/ssh_host_ed25519_key", orPanic(os.ReadFile(nixOSFlakeDir+"/host-key")), 0o600))
}
