package e2e

import (
	"bytes"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/testtier"
)

// invite returns the token of an invitation for a node.
func (c *Cluster) invite(flags ...string) string {
	c.t.Helper()
	return strings.TrimSpace(c.Must(append([]string{"node", "invite", "-o", "name"}, flags...)...))
}

// laptop returns a machine that has no node and no context.
func laptop(t *testing.T, env ...string) *Cluster {
	return &Cluster{t: t, env: append(env, "BLIXARD_CONTEXT_DIR="+t.TempDir(), "BLIXARD_DATA_DIR="+t.TempDir(), "BLIXARD_RUN_DIR="+t.TempDir())}
}

// backdateCertificate replaces the certificate in a directory with an older one, and returns its expiry.
func backdateCertificate(t *testing.T, dir string, ca mtls.Authority, days int) time.Time {
	t.Helper()
	key, err := mtls.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	old, err := ca.Issue(mtls.SubjectOf(key.Certificate()), key.Certificate().PublicKey, time.Now().AddDate(0, 0, -days))
	if err = errors.Join(err, key.Install(old)); err != nil {
		t.Fatal(err)
	}
	return key.Certificate().NotAfter
}

// Machines without any configuration become a cluster, by the commands in docs/guides/add-a-machine.md.
func TestMachinesJoinWithOneLine(t *testing.T) {
	t.Parallel()
	var o options
	withNamespaces(t)(&o)
	var machines []*machine
	for i := 1; i <= 4; i++ {
		wrapper := o.network.addNamespace(i)
		m := newLocal(t)
		m.wrapper = wrapper
		machines = append(machines, m)
	}
	first := machines[0].allowProcesses()
	host := machines[3]
	first.Must("vm", "create", "web", "--process", "--", "/bin/sh", "-c", "echo started; exec sleep 1000")
	t.Cleanup(func() { first.Must("vm", "delete", "-y", "web") })
	var line []string
	const needsThird = "votes when a third has joined. A small machine with 'blixard serve --role server' is enough"
	for i, status := range []string{needsThird, "survives the loss of 1", "quorum of 3 servers"} {
		if i > 0 {
			machines[i+1].Fails(failure.ExitDenied, []string{"token is not valid"}, line...)
		}
		invite := first.Run("node", "invite")
		if invite.code != 0 {
			t.Fatal(invite)
		}
		line = strings.Fields(invite.out)[1:]
		if i > 0 {
			machines[i+1].Must(line...)
		} else if r := machines[1].RunInput(line[2], "cluster", "join", "-"); r.code != 0 {
			t.Fatal(r)
		}
		machines[i+1].AwaitOutput("Ready", "node", "list") // it has caught up
		first.AwaitOutput(status, "cluster", "status")
	}
	host.AwaitOutput("This host has a lease", "cluster", "status")
	if out := machines[1].Must("logs", "web"); strings.Count(out, "started") != 1 {
		t.Errorf("the VM did not keep running:\n%s", out)
	}
	first.AwaitOutput("does not allow process VMs", "vm", "explain", "web")
	first.Fails(failure.ExitConflict, []string{"other machines"}, "node", "stop")

	names := strings.Fields(first.Must("node", "list", "-o", "name"))
	machines[1].Must("user", "can-i", "administer")
	host.Fails(failure.ExitDenied, []string{"local/", "has the role none"}, "vm", "stop", "web")
	host.Fails(failure.ExitDenied, nil, "user", "update", "local/"+names[3], "--role", "admin")
	first.Must("user", "update", "local/"+names[3]+"/0", "--role", "operator")
	host.Must("vm", "stop", "web")
	machines[1].Must("user", "update", "local/"+names[1], "--role", "admin") // root of a server
	first.AwaitOutput("local/"+names[1]+"/0", "events", "-o", "json")
	first.Must("user", "update", "local/"+names[2], "--role", "none")
	machines[2].Eventually(time.Minute, "the role none gets no status", func() error {
		if r := machines[2].Run("cluster", "status"); r.code != failure.ExitDenied || r.out != "" {
			return errors.New(r.String())
		}
		return nil
	})
	machines[1].Must("node", "stop")
	machines[1].Must("vm", "start", "web") // the node opens its port again

	user := laptop(t)
	user.Must(strings.Fields(first.Must("user", "invite", "ann"))[1:]...)
	user.AwaitOutput("web", "--server", o.network.addressOf(4), "vm", "list")
	first.Must("node", "remove", "-y", names[3])
	host.AwaitNoQuorum("was removed")
	host.Fails(failure.ExitDenied, nil, "vm", "list")
}

func TestRolesGrantAndRefuseRights(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	user := laptop(t)
	c.Must("vm", "create", "shell", "--process", "--", "/bin/sleep", "1000")
	token := c.Must("user", "invite", "ann", "-o", "name")
	if r := user.RunInput(token, "login", "-", "--name", "work"); r.code != 0 {
		t.Fatal(r)
	}
	laptop(t).Fails(failure.ExitDenied, []string{"token is not valid"}, "login", token)
	if out := user.Must("login", token); !strings.Contains(out, "the context work") {
		t.Errorf("a repeated login: %s", out)
	}
	user.AwaitOutput("work", "context", "list")
	want := c.Must("vm", "key", "web")
	got := user.Must("vm", "key", "web")
	if got != want {
		t.Errorf("a viewer gets the key %s", got)
	}
	file := filepath.Join(c.dir, "file")
	if err := os.WriteFile(file, []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	// Each role may do what the one before it is refused.
	for _, step := range []struct {
		role     string
		commands []string
	}{
		{"operator", []string{"user can-i operate", "vm restart shell", "node uncordon n1"}},
		{"editor", []string{"user can-i exec", "image upload " + file + " editor-file"}},
		{"admin", []string{"user list -o json", "token list -o json", "cluster save-state " + file + ".backup", "vm create root --process -- /bin/sleep 1000", "vm update shell --memory 300",
			"vm key new", "vm key web --replace -y", "vm delete -y shell"}},
	} {
		user.Must("vm", "list")
		user.Fails(failure.ExitNotRun, []string{"ann has the role"}, "exec", "shell", "--", "id")
		for _, command := range step.commands {
			user.Fails(failure.ExitDenied, nil, strings.Fields(command)...)
		}
		c.Must("user", "update", "ann", "--role", step.role)
		for _, command := range step.commands {
			user.Must(strings.Fields(command)...)
		}
	}
	user.Must("vm", "delete", "-y", "root")
	state, err := stateOf(testContext(t), c.Client())
	if err != nil {
		t.Fatal(err)
	}
	deleter := ""
	state.Events(0, func(e *logv1.Event) bool {
		if e.Type == "VMDeleted" {
			deleter = e.Principal
		}
		return true
	})
	if deleter != "ann" {
		t.Errorf("the VM was deleted by %q", deleter)
	}

	c.Fails(failure.ExitConflict, []string{"user update"}, "user", "invite", "ann", "--role", "viewer")
	if out := user.Must("login", "--name", "work", c.Must("user", "invite", "ann", "-o", "name")); !strings.Contains(out, "role admin") {
		t.Errorf("a new invitation has changed the role: %s", out)
	}
	dir := filepath.Join(strings.TrimPrefix(user.env[0], "BLIXARD_CONTEXT_DIR="), "work")
	for days, renews := range map[int]bool{55: false, 65: true, 400: true} {
		old := backdateCertificate(t, dir, gate.AuthorityOf(state), days)
		user.Must("vm", "list")
		if now, err := mtls.Open(dir); err != nil || now.Certificate().NotAfter.After(old) != renews {
			t.Errorf("a certificate of %d days: want a renewal: %t (%v)", days, renews, err)
		}
	}

	script := laptop(t, "BLIXARD_TOKEN="+user.Must("token", "create", "ci"))
	script.AwaitOutput("token/ci has the role viewer", "user", "can-i", "view")
	c.Must("user", "remove", "-y", "ann")
	user.Fails(failure.ExitDenied, []string{"blixard login"}, "vm", "list")
	script.Fails(failure.ExitDenied, nil, "vm", "list")
	user.Must("context", "delete", "-y", "work")
	user.Fails(failure.ExitNotFound, nil, "context", "use", "work")

	brief := laptop(t, "BLIXARD_TOKEN="+c.Must("token", "create", "brief", "--ttl", "1s"))
	c.Eventually(time.Minute, "the token expires in an idle cluster", func() error {
		if r := brief.Run("vm", "list"); r.code != failure.ExitDenied {
			return errors.New(r.String())
		}
		return nil
	})
	c.Must("token", "revoke", strings.TrimSpace(c.Must("token", "list", "-o", "name")))
	c.Fails(failure.ExitDenied, nil, "vm", "list")
}

// A web page after DNS rebinding, and the guest of a flake with a user network, reach the port from loopback as these requests do.
func TestStrangersGetNothing(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).Node(1)
	browser := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}}
	for request, want := range map[string]int{
		"POST http /blixard.v1.VMService/ListVMs":          400,
		"POST https /blixard.v1.VMService/ListVMs":         401,
		"POST https /blixard.v1.ClusterService/GetCluster": 401,
		"GET https /metrics":                               401,
		"GET https /healthz/../metrics":                    401,
		"GET https /healthz":                               200,
		"POST https /grpc.health.v1.Health/Check":          200,
	} {
		f := strings.Fields(request)
		r, _ := http.NewRequest(f[0], f[1]+"://"+n.Address+f[2], strings.NewReader("{}"))
		r.Host = "evil.example"
		r.Header = http.Header{"Origin": {"http://evil.example"}, "Content-Type": {"application/json"}, "Blixard-Local-User": {"0"}}
		resp, err := browser.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("%s: %s", request, resp.Status)
		}
	}
	if os.Geteuid() != 0 {
		t.Skip("only root can run a program as another user")
	}
	program, err := os.Open(filepath.Join(bin, "blixard")) // the other user can't enter its directory
	if err = errors.Join(err, os.Chmod(n.RunDir, 0o755)); err != nil {
		t.Fatal(err)
	}
	defer program.Close()
	cmd := exec.CommandContext(testContext(t), "/proc/self/fd/3", "--server", n.Socket(), "vm", "list")
	cmd.ExtraFiles = []*os.File{program}
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	if r := runAndCapture(t, cmd, ""); r.code == 0 || !strings.Contains(r.err, "permission denied") {
		t.Errorf("a local user outside the group: %v", r)
	}
}

func TestClusterReturnsWithExpiredCertificatesAndGetsANewCA(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	host := c.Add("--role", "host", "--label", "zone=b").Start()
	host.Join(c.Node(1))
	c.AwaitReady()
	c.Must(createTicker("web", "--require", "zone=b")...)
	state, err := stateOf(testContext(t), c.Client())
	if err != nil {
		t.Fatal(err)
	}
	host.Address = freeAddress(t)
	for _, n := range c.nodes {
		n.Kill()
		backdateCertificate(t, filepath.Join(n.DataDir, "tls"), gate.AuthorityOf(state), 365)
		n.Start()
		c.Eventually(time.Minute, n.Name+" has renewed its certificate", func() error {
			if s, err := n.Status(); err != nil || s.Status.CertificateExpireTime.AsTime().Before(time.Now()) {
				return fmt.Errorf("%v, %v", s, err)
			}
			return nil
		})
	}
	c.AwaitOutput(host.Address, "node", "get", "n2", "-o", "json")
	resp, err := c.Node(1).HTTP().Get("https://blixard/metrics?node=n2")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if text, _ := io.ReadAll(resp.Body); !bytes.Contains(text, []byte(`blixard_build_info{node="n2"`)) || !bytes.Contains(text, []byte("blixard_certificate_expiry")) {
		t.Errorf("the metrics of the host:\n%.500s", text)
	}

	own, file := writeOwnCA(t, time.Now())
	c.Must("--server", c.Node(1).Socket(), "cluster", "ca", "replace", "-y", "--ca", file)
	if r := c.Run("vm", "list"); r.code == 0 {
		t.Error("a token of the old CA is accepted")
	}
	c.Authorize()
	c.AwaitOutput(string(own.PEM()), "cluster", "ca")
	c.AwaitOutput("tick 1", "logs", "web")
}

// writeOwnCA returns a CA that was created at a time, and its file for --ca.
func writeOwnCA(t *testing.T, created time.Time) (mtls.Authority, string) {
	own, err := mtls.NewAuthority("", created)
	file := filepath.Join(t.TempDir(), "own.pem")
	if err = errors.Join(err, os.WriteFile(file, append(own.PEM(), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: own.PrivateKey})...), 0o600)); err != nil {
		t.Fatal(err)
	}
	return own, file
}

func TestEndOfOwnCAIsInStatusAndLog(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	n := c.Add()
	end := time.Now().UTC().AddDate(0, 0, 30)
	n.Start().Await()
	_, file := writeOwnCA(t, end.AddDate(0, 0, -20*365))
	c.Must("cluster", "init", "--ca", file)
	c.AwaitOutput("(renews itself), the CA "+end.Format(time.DateOnly), "cluster", "status")
	c.Eventually(time.Minute, "the log has a warning", func() error {
		if log := n.LogTail(1 << 20); !strings.Contains(log, "after the cluster's CA expires") {
			return errors.New(log)
		}
		return nil
	})
}

func TestRunGuestGetsNothingFromItsHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, registry := newMachine(t)
	address := freeAddress(t)
	c.Must("cluster", "init")
	c.invite("--advertise", address)
	c.expectOutput(`^ConnectionRefusedError\n$`, "run", "--rm", registry.Image("python:3.13"), "python", "-c", `
import socket, sys
gateway = open("/etc/resolv.conf").read().split()[1]
try:
    socket.create_connection((gateway.encode(), int(sys.argv[1])))
except OSError as e:
    print(type(e).__name__)
`, strings.TrimPrefix(address, "127.0.0.1:"))
}

func TestEditorPullsNothingFromTheLoopbackOfAServer(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	bed := newTestbed(t)
	n1 := bed.startCluster(1)
	editor := bed.On("laptop")
	editor.Must("login", strings.TrimSpace(n1.Must("user", "invite", "ann", "--role", "editor", "-o", "name")))
	for _, registry := range []string{"127.0.0.1:7946", "localhost:7946", n1.address} {
		editor.Fails(failure.ExitConflict, []string{"not public"}, "image", "pull", registry+"/x")
	}
	if r := n1.Run("image", "pull", "127.0.0.1:1/x"); !strings.Contains(r.err, "refused") {
		t.Errorf("the admin of the machine: %v", r)
	}
}

func TestEditorLabelsNoVMThatReachesItsHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	c.Must(createTicker("web")...)
	editor := laptop(t, "BLIXARD_TOKEN="+c.Must("token", "create", "ci", "--role", "editor"))
	editor.Fails(failure.ExitDenied, []string{"reach-host"}, "vm", "update", "web", "--label", "junk=yes")
	_, err := client.Dial([]string{c.Node(1).Address}, orPanic(mtls.ParseToken(c.Must("token", "create", "api", "--role", "editor"))).TLS()).API.VM.UpdateVM(
		testContext(t), &blixardv1.UpdateVMRequest{Name: "web", Labels: map[string]string{"junk": "yes"}})
	if err == nil || !strings.Contains(err.Error(), "reach-host") {
		t.Errorf("only labels: %v", err)
	}
}
