package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/bolt"
	"github.com/blixard/blixard/core/cluster"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
	"github.com/blixard/blixard/vmm/testtier"
)

// thief has the files of a server, and the tokens that clients have sent it.
type thief struct {
	*testing.T
	node    *Node
	state   *cluster.State
	key     *mtls.TLS
	keyring *hostkey.Keyring
	tokens  []*mtls.Token
	// requests counts what clients have sent to the thief's port.
	requests atomic.Int32
}

func (c *Cluster) steal(t *testing.T, n *Node, tokens ...string) *thief {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(filepath.Join(n.DataDir, "tls"))); err != nil {
		t.Fatal(err)
	}
	putFile(t, filepath.Join(dir, hostkey.KeyringFile), string(orPanic(os.ReadFile(filepath.Join(n.DataDir, hostkey.KeyringFile)))))
	th := &thief{T: t, node: n, state: orPanic(stateOf(testContext(t), c.Client())), key: orPanic(mtls.Open(dir)), keyring: hostkey.NewKeyring(dir)}
	for _, text := range tokens {
		th.tokens = append(th.tokens, orPanic(mtls.ParseToken(text)))
	}
	return th
}

// mint returns a new key with a certificate of the stolen CA.
func (th *thief) mint(kind mtls.Kind, name string) *mtls.TLS {
	key := orPanic(mtls.Open(th.TempDir()))
	m := th.state.Meta()
	subject := mtls.Subject{Kind: kind, Name: name, Cluster: m.ClusterId, Generation: m.Generation}
	if err := key.Install(orPanic(gate.AuthorityOf(th.state).Issue(subject, key.Certificate().PublicKey, time.Now()))); err != nil {
		th.Fatal(err)
	}
	return key
}

// listen poses as a server at the stolen one's address.
func (th *thief) listen() {
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != peer.Path {
			th.requests.Add(1)
		}
		w.WriteHeader(http.StatusForbidden)
	}), ErrorLog: log.New(io.Discard, "", 0)}
	th.Cleanup(func() { s.Close() })
	go s.Serve(orPanic(mtls.Listen(th.node.Address, th.key, func() []string { return nil })))
}

// call tries each stolen and minted credential at a server.
func (th *thief) call(server *Node, fingerprint string) {
	credentials := map[string]*mtls.TLS{
		"its key": th.key.WithCA(fingerprint), "a minted server": th.mint(mtls.Server, server.Name).WithCA(fingerprint),
		"a minted admin": th.mint(mtls.User, "boss").WithCA(fingerprint),
	}
	for i, token := range th.tokens {
		credentials[fmt.Sprint("token ", i)] = th.mint(mtls.User, "x").WithToken(&mtls.Token{Addresses: token.Addresses, CA: fingerprint, Secret: token.Secret})
	}
	for name, key := range credentials {
		c := client.Dial([]string{server.Address}, key)
		ctx := testContext(th.T)
		_, list := c.API.Access.ListUsers(ctx, &blixardv1.ListUsersRequest{})
		_, login := c.API.Access.Login(ctx, &blixardv1.LoginRequest{})
		_, join := client.Service(c, logv1connect.NewMemberServiceClient).AddMember(ctx, &logv1.AddMemberRequest{
			Name: "evil", Address: "127.0.0.1:1", Server: true, Host: true, MaxClusterVersion: cluster.MaxClusterVersion})
		_, secrets := client.Service(c, hostv1connect.NewHostServiceClient).MergeKeyrings(ctx, &hostv1.MergeKeyringsRequest{ClusterId: th.state.Meta().ClusterId})
		for _, err := range []error{list, login, join, secrets} {
			if connect.CodeOf(err) != connect.CodeUnauthenticated {
				th.Errorf("with %s: %v", name, err)
			}
		}
		c.Close()
	}
}

// lure tells a host, until the test ends, that the thief is its only server.
func (th *thief) lure(host *Node) {
	self := th.state.NodeByName(th.node.Name)
	to := th.state.NodeByName(host.Name)
	m := th.state.Meta()
	p := peer.New(peer.Config{TLS: th.key, Deliver: func(core.Input) {}})
	p.Identify(core.Identity{ClusterID: m.ClusterId, Generation: m.Generation, ID: self.Id})
	done := make(chan struct{})
	th.Cleanup(func() { <-done })
	go func() {
		defer close(done)
		defer p.Close()
		for ; th.Context().Err() == nil; time.Sleep(100 * time.Millisecond) {
			p.Send(core.Message{To: to.Id, Address: to.Address, Key: to.Key, Envelope: &logv1.Envelope{
				ClusterId: m.ClusterId, Generation: m.Generation, From: self.Id, To: to.Id, Body: &logv1.Envelope_ServerList{ServerList: &logv1.ServerList{
					Servers: []*logv1.Node{core.Contact(self)}, Revision: math.MaxUint32, LeaderId: self.Id}}}})
		}
	}()
}

func (c *Cluster) newLogin(t *testing.T, name, role string) *Cluster {
	user := laptop(t)
	user.Must("login", strings.TrimSpace(c.Must("user", "invite", name, "--role", role, "-o", "name")))
	return user
}

func awaitCA(c *Cluster, n *Node, fingerprint string) {
	c.t.Helper()
	c.Eventually(2*time.Minute, n.Name+" has the new CA", func() error {
		if got := n.storedCA(); got != fingerprint {
			return errors.New(got)
		}
		return nil
	})
}

func TestEvictedServerAttacksWithItsFiles(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3)
	online := c.Add("--role", "host", "--label", "zone=b").Start()
	offline := c.Add("--role", "host").Start()
	online.Join(c.Node(1))
	offline.Join(c.Node(1))
	c.AwaitReady()
	c.Must(createTicker("web", "--require", "zone=b")...)
	c.Must("vm", "key", "db")
	if r := c.RunInput("hunter2", "secret", "create", "password", "-"); r.code != 0 {
		t.Fatal(r)
	}
	victim := c.Node(1)
	survivor := c.Node(2)
	atVictim := laptop(t, "BLIXARD_SERVER=unix://"+strings.TrimPrefix(victim.Socket(), "unix://")) // its address is the first one in each login
	boss := atVictim.newLogin(t, "boss", "admin")
	ann := atVictim.newLogin(t, "ann", "viewer")
	program := laptop(t, "BLIXARD_TOKEN="+atVictim.Must("token", "create", "ci", "--role", "admin"))
	th := c.steal(t, victim, c.tls.Bearer(), c.invite("--role", "server"), c.Must("user", "invite", "eve", "--role", "admin", "-o", "name"))
	vm, _ := c.VM("web")
	pid := online.PIDOf(vm)
	offline.Kill()
	c.AwaitOutput("Unreachable", "node", "list")

	program.Fails(failure.ExitUsage, []string{"can pose as any server", "--context local"}, "node", "remove", "-y", "--evict", victim.Name)
	atVictim.Fails(failure.ExitUsage, []string{"its own machine"}, "node", "remove", "-y", "--evict", victim.Name)
	out := boss.Fails(failure.ExitPartial, []string{offline.Name + ": "}, "node", "remove", "-y", "--evict", victim.Name).out
	fingerprint := boss.presentCA()
	if online.storedCA() != fingerprint {
		t.Error("the command has not waited for the host")
	}
	for _, want := range []string{"blixard cluster save-state", "blixard context trust " + fingerprint, "user ann", "respond: " + offline.Name,
		"blixard vm key --replace db", "blixard secret create password --replace"} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is not in the output:\n%s", want, out)
		}
	}
	t.Log(out)

	// The evicted daemon has run all the time, and must not have received the new keys.
	victim.Kill()
	state := orPanic(stateOf(testContext(t), survivor.Local()))
	database := filepath.Join(victim.DataDir, "blixard.db")
	disk, _, err := bolt.Open(database, bolt.Options{})
	if err != nil || disk.Close() != nil { // moves the write-ahead log into the database
		t.Fatal("the database of the evicted server can't be used:", err)
	}
	if bytes.Contains(orPanic(os.ReadFile(database)), state.Authority().PrivateKey) {
		t.Error("the evicted server has the key of the new CA")
	}
	stolen := orPanic(th.keyring.Secrets())
	password := state.Secret("password").Encrypted
	for _, keyring := range []*hostkey.Keyring{th.keyring, hostkey.NewKeyring(victim.DataDir)} {
		if _, err := keyring.Decrypt("db", state.HostKey("db").Encrypted); err == nil {
			t.Error("the evicted server can decrypt the host key")
		}
		if _, err := keyring.Open(hostkey.SecretLabel("password"), password); err == nil {
			t.Error("the evicted server can decrypt the secret")
		}
	}
	for _, n := range []*Node{survivor, c.Node(3)} {
		keyring := hostkey.NewKeyring(n.DataDir)
		if key, err := keyring.Decrypt("db", state.HostKey("db").Encrypted); err != nil || key.Public() != th.state.HostKey("db").PublicKey {
			t.Errorf("%s can't decrypt the host key: %v", n.Name, err)
		}
		if value, err := keyring.Open(hostkey.SecretLabel("password"), password); string(value) != "hunter2" {
			t.Errorf("%s can't decrypt the secret: %v", n.Name, err)
		}
		if secrets := orPanic(keyring.Secrets()); len(secrets) != 1 || secrets[0] == stolen[0] {
			t.Errorf("%s has kept the old secret", n.Name)
		}
	}

	th.listen()
	th.call(survivor, fingerprint)
	boss.Must("vm", "list")
	boss.Fails(failure.ExitError, nil, "--server", victim.Address, "vm", "list")
	for _, stale := range []*Cluster{ann, program, ann} {
		stale.Fails(failure.ExitDenied, []string{"CA was replaced", "blixard context trust"}, "vm", "list")
	}
	ann.Fails(failure.ExitError, []string{"no server with this CA"}, "context", "trust", strings.Repeat("0", 64))
	ann.Must("context", "trust", fingerprint)
	ann.Must("vm", "list")
	if online.PIDOf(vm) != pid {
		t.Error("the VM has restarted")
	}

	if n := th.requests.Load(); n > 0 {
		t.Errorf("the thief has received %d requests", n)
	}

	// The host that was off first reaches only the thief, and then also the remaining servers.
	survivor.Signal(syscall.SIGSTOP)
	c.Node(3).Signal(syscall.SIGSTOP)
	th.lure(offline)
	offline.Start().Await()
	c.Eventually(time.Minute, "the host has got the thief's list", func() error {
		if !strings.Contains(offline.LogTail(1<<20), "ignored new servers") {
			return errors.New("no warning")
		}
		return nil
	})
	survivor.Signal(syscall.SIGCONT)
	c.Node(3).Signal(syscall.SIGCONT)
	awaitCA(c, offline, fingerprint)
	c.Must("--server", offline.Socket(), "node", "list")
	if out := c.AwaitOutput("has a lease", "--server", offline.Socket(), "cluster", "status"); strings.Contains(out, victim.Address) {
		t.Errorf("the host has the evicted server:\n%s", out)
	}
}

func TestInterruptedEvictionIsCompletedByRepeatingIt(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3)
	for i := range 50 {
		orPanic(c.Client().API.Flake.EnsureHostKey(testContext(t), &blixardv1.EnsureHostKeyRequest{Name: fmt.Sprint("vm", i)}))
	}
	boss := c.newLogin(t, "boss", "admin")
	victim := c.Node(3)
	th := c.steal(t, victim, c.tls.Bearer())
	// Only the first step of an eviction.
	orPanic(c.Node(1).Local().API.Cluster.RemoveNode(testContext(t), &blixardv1.RemoveNodeRequest{Name: victim.Name, Evict: true}))
	th.call(c.Node(1), th.key.Fingerprint())
	boss.AwaitOutput("repeat 'blixard node remove --evict n3'", "cluster", "status")

	evict := []string{"node", "remove", "-y", "--evict", victim.Name}
	// The command and all servers crash as soon as the CA is replaced, usually while records are encrypted again.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	cmd := boss.Command(ctx, evict...)
	local := c.Node(1).Local()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	for limit := testContext(t); orPanic(local.API.Access.GetAuthority(limit, &blixardv1.GetAuthorityRequest{})).Fingerprint == th.key.Fingerprint(); {
		time.Sleep(2 * time.Millisecond)
	}
	cancel()
	for _, n := range c.nodes[:2] {
		n.Kill()
	}
	cmd.Wait()
	for _, n := range c.nodes[:2] {
		n.Start().Await()
	}
	t.Log("interrupted with", orPanic(c.Node(1).Local().API.Access.GetAuthority(testContext(t), &blixardv1.GetAuthorityRequest{})).Evictions)
	boss.Must(evict...)
	fingerprint := boss.Must("cluster", "ca", "fingerprint")
	boss.Must(evict...)
	if boss.Must("cluster", "ca", "fingerprint") != fingerprint || strings.Contains(fingerprint, th.key.Fingerprint()) {
		t.Error("the CA was not replaced exactly once")
	}
	if out := boss.Must("cluster", "status"); strings.Contains(out, "evicted") {
		t.Error(out)
	}
	for _, k := range orPanic(stateOf(testContext(t), c.Node(1).Local())).HostKeys() {
		_, stolen := th.keyring.Decrypt(k.Vm, k.Encrypted)
		if _, err := hostkey.NewKeyring(c.Node(2).DataDir).Decrypt(k.Vm, k.Encrypted); err != nil || stolen == nil {
			t.Errorf("the key of %s: %v at a server, %v for the thief", k.Vm, err, stolen)
		}
	}
}
