package peer

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"reflect"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

var testCA, _ = mtls.NewAuthority("", time.Now())

// newKey returns a new key with the certificate of a server.
func newKey(t *testing.T, name string) *mtls.TLS {
	t.Helper()
	key, err := mtls.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	certificates, err := testCA.Issue(mtls.Subject{Kind: mtls.Server, Name: name}, key.Certificate().PublicKey, time.Now())
	if err = errors.Join(err, key.Install(certificates)); err != nil {
		t.Fatal(err)
	}
	return key
}

func listen(address string, tls *mtls.TLS) (net.Listener, error) {
	if tls == nil {
		return net.Listen("tcp", address)
	}
	return mtls.Listen(address, tls, nil)
}

// end is one end of a peer connection, with the inputs that it has received.
type end struct {
	*Peers
	id      uint64
	address string
	server  *http.Server
	got     chan core.Input
}

func newEnd(t *testing.T, id uint64, address string, tls *mtls.TLS) *end {
	t.Helper()
	l, err := listen(address, tls)
	if err != nil {
		t.Fatal(err)
	}
	e := &end{id: id, address: l.Addr().String(), got: make(chan core.Input, 10000)}
	e.Peers = New(Config{TLS: tls, Deliver: func(in core.Input) { e.got <- in }})
	e.Identify(core.Identity{ClusterID: "test", ID: id})
	mux := http.NewServeMux()
	mux.Handle(Path, e.Peers)
	e.server = &http.Server{Handler: mux}
	go e.server.Serve(l)
	t.Cleanup(e.shutDown)
	return e
}

func (e *end) shutDown() {
	e.server.Close()
	e.Peers.Close()
}

func (e *end) messageTo(x *end, nonce uint64) core.Message {
	return core.Message{To: x.id, Address: x.address, Envelope: &logv1.Envelope{
		ClusterId: "test", From: e.id, To: x.id, Body: &logv1.Envelope_Heartbeat{Heartbeat: &logv1.Heartbeat{Nonce: nonce}}}}
}

func (e *end) nextInput(t *testing.T) core.Input {
	t.Helper()
	select {
	case in := <-e.got:
		return in
	case <-time.After(time.Minute):
		t.Fatal("nothing came")
		return nil
	}
}

func nonceOf(in core.Input) uint64 { return in.(core.Receive).Envelope.GetHeartbeat().GetNonce() }

func TestPeersDeliverInOrder(t *testing.T) {
	for _, tls := range []*mtls.TLS{nil, newKey(t, "n")} {
		a := newEnd(t, 1, "127.0.0.1:0", tls)
		b := newEnd(t, 2, "127.0.0.1:0", tls)
		for i := range uint64(1000) {
			a.Send(a.messageTo(b, i+1))
		}
		for i := range uint64(1000) {
			if got := nonceOf(b.nextInput(t)); got != i+1 {
				t.Fatalf("message %d came as number %d", got, i+1)
			}
		}
	}
}

func TestPeersReconnect(t *testing.T) {
	a := newEnd(t, 1, "127.0.0.1:0", nil)
	b := newEnd(t, 2, "127.0.0.1:0", nil)
	a.Send(a.messageTo(b, 1))
	b.nextInput(t)
	b.shutDown()
	if _, ok := a.nextInput(t).(core.PeerLost); !ok {
		t.Fatal("no PeerLost")
	}
	b = newEnd(t, 2, b.address, nil)
	for i := uint64(2); ; i++ { // messages may be lost until the reconnect
		a.Send(a.messageTo(b, i))
		select {
		case <-b.got:
			return
		case <-time.After(20 * time.Millisecond):
		}
		if i > 3000 {
			t.Fatal("it never came back")
		}
	}
}

// If the peer reads nothing, Send doesn't block, and drops the oldest messages.
func TestFullPeerQueueDropsOldest(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a := newEnd(t, 1, "127.0.0.1:0", nil)
	dead := &end{id: 2, address: l.Addr().String()}
	for i := range uint64(3 * maxQueue) {
		a.Send(a.messageTo(dead, i))
	}
	q := &sendQueue{ready: make(chan struct{}, 1)}
	for i := range uint64(maxQueue + 10) {
		q.push(a.messageTo(dead, i))
	}
	if l := q.take(); len(l) != maxQueue || l[0].Envelope.GetHeartbeat().Nonce != 10 {
		t.Errorf("the queue kept %d, from %d", len(l), l[0].Envelope.GetHeartbeat().Nonce)
	}
}

func TestPeersDropMisdirectedMessages(t *testing.T) {
	a := newEnd(t, 1, "127.0.0.1:0", nil)
	b := newEnd(t, 2, "127.0.0.1:0", nil)
	m := a.messageTo(b, 1)
	m.Envelope.ClusterId = "other"
	a.Send(m)
	m = a.messageTo(b, 2)
	m.Envelope.To = 3
	a.Send(m)
	a.Send(a.messageTo(b, 3))
	if got := nonceOf(b.nextInput(t)); got != 3 {
		t.Errorf("message %d came", got)
	}
	b.Identify(core.Identity{ClusterID: "elsewhere", ID: 2})
	if _, err := a.dial(t.Context(), 2, b.address, "", false); err == nil || !strings.Contains(err.Error(), "another cluster") {
		t.Errorf("another cluster: %v", err)
	}
	if _, err := a.dial(t.Context(), 7, a.address, "", false); err == nil || !strings.Contains(err.Error(), "for another node") {
		t.Errorf("another node: %v", err)
	}
}

func TestPeersVerifyKeysInBothDirections(t *testing.T) {
	from := newKey(t, "a")
	to := newKey(t, "b")
	chain, err := to.Endorse("test", 0, 1, 7, from.Key())
	if err = errors.Join(err, from.SetEndorsements(chain)); err != nil {
		t.Fatal(err)
	}
	a := newEnd(t, 1, "127.0.0.1:0", from)
	b := newEnd(t, 2, "127.0.0.1:0", to)
	if _, err := a.dial(t.Context(), 2, b.address, newKey(t, "b").Key(), false); err == nil || !strings.Contains(err.Error(), "another key") {
		t.Errorf("a recipient with another key: %v", err)
	}
	m := a.messageTo(b, 1)
	m.Key = to.Key()
	a.Send(m)
	want := core.Sender{Key: from.Key(), Endorsements: []core.Endorsement{{Node: 1, Since: 7, Signer: to.Key()}}}
	if got := b.nextInput(t).(core.Receive).Sender; !reflect.DeepEqual(got, want) {
		t.Errorf("the sender is %v, want %v", got, want)
	}
}

// bigState is a state of some 30 MB.
func bigState(t *testing.T) *cluster.State {
	state := cluster.New()
	apply := func(cmd *logv1.Command) {
		if resp := state.Apply(state.Revision()+1, 1, cmd); resp.GetError() != nil {
			t.Fatal(resp.Error)
		}
	}
	apply(&logv1.Command{Op: &logv1.Command_Init{Init: &logv1.InitOp{
		ClusterId: "test", Generation: 1, Settings: record.DefaultSettings(),
		Authority: &logv1.Authority{Certificate: testCA.Certificate, PrivateKey: testCA.PrivateKey},
		Node:      &logv1.AddNodeOp{Name: "n1", Address: "127.0.0.1:1", Server: true, Host: true, MaxClusterVersion: cluster.MaxClusterVersion, Key: "n1"},
	}}})
	arg := strings.Repeat("x", 30000)
	for i := range 1000 {
		apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: fmt.Sprint("vm", i),
			Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/echo", arg}}}}}}})
	}
	return state.ReadOnlyCopy()
}

func TestSnapshotLetsHeartbeatsPass(t *testing.T) {
	a := newEnd(t, 1, "127.0.0.1:0", nil)
	b := newEnd(t, 2, "127.0.0.1:0", nil)
	m := a.messageTo(b, 0)
	m.Envelope.Body = nil
	m.Raft = &raftpb.Message{Type: raftpb.MsgSnap.Enum()}
	m.State = bigState(t)
	a.Send(m)
	var worst time.Duration
	for i := uint64(1); ; i++ {
		begun := time.Now()
		a.Send(a.messageTo(b, i))
		in := b.nextInput(t)
		if e := in.(core.Receive).Envelope; in.(core.Receive).Raft.GetType() == raftpb.MsgSnap {
			var got logv1.Snapshot
			if err := proto.Unmarshal(e.Snapshot, &got); err != nil || !proto.Equal(&got, m.State.Encode()) {
				t.Fatalf("the snapshot is not what was sent: %d bytes, %v", len(e.Snapshot), err)
			}
			if i == 1 {
				t.Error("no heartbeat has overtaken the snapshot")
			}
			t.Logf("%d MB; the slowest heartbeat took %s", len(e.Snapshot)>>20, worst)
			break
		}
		worst = max(worst, time.Since(begun))
	}
	if sent, ok := a.nextInput(t).(core.SnapshotSent); !ok || !sent.OK || sent.To != 2 {
		t.Errorf("SnapshotSent: %v", sent)
	}
	m.Address = "127.0.0.1:1"
	a.Send(m)
	if sent, ok := a.nextInput(t).(core.SnapshotSent); !ok || sent.OK {
		t.Errorf("SnapshotSent to nobody: %v", sent)
	}
}

// TestMain also serves as the peer process that a test kills, and as a sender in another network namespace.
func TestMain(m *testing.M) {
	if address := os.Getenv(sendToVariable); address != "" {
		sendHeartbeats(address)
	}
	if os.Getenv("BLIXARD_TEST_PEER") == "" {
		os.Exit(m.Run())
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	p := New(Config{Deliver: func(core.Input) { fmt.Println("received") }})
	p.Identify(core.Identity{ClusterID: "test", ID: 2})
	fmt.Println(l.Addr())
	http.Serve(l, p)
}

func TestPeerLostWhenAProcessIsKilled(t *testing.T) {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "BLIXARD_TEST_PEER=1")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { cmd.Process.Kill(); cmd.Wait() }()
	var address, received string
	fmt.Fscanln(out, &address)
	a := newEnd(t, 1, "127.0.0.1:0", nil)
	a.Send(a.messageTo(&end{id: 2, address: address}, 1))
	fmt.Fscanln(out, &received)
	begun := time.Now()
	cmd.Process.Kill()
	lost, ok := a.nextInput(t).(core.PeerLost)
	if !ok || lost.Peer != 2 {
		t.Fatalf("%v", lost)
	}
	t.Logf("PeerLost %s after the kill", time.Since(begun))
}

func TestInvalidFrameClosesConnection(t *testing.T) {
	b := newEnd(t, 2, "127.0.0.1:0", nil)
	a := New(Config{})
	defer a.Close()
	a.Identify(core.Identity{ClusterID: "test", ID: 1})
	forged, _ := proto.Marshal(&logv1.Envelope{ClusterId: "test", From: 9, To: 2})
	for name, raw := range map[string][]byte{
		"too long":  {0xff, 0xff, 0xff, 0xff},
		"no proto":  appendFrame(nil, []byte("\xff\xff\xff")),
		"forged":    appendFrame(nil, forged),
		"cut short": {0, 0, 1, 0, 1, 2},
	} {
		for _, bulk := range []bool{false, true} {
			conn, err := a.dial(t.Context(), 2, b.address, "", bulk)
			if err != nil {
				t.Fatal(err)
			}
			conn.Write(raw)
			if bulk {
				conn.Write(appendFrame(nil, nil))
			}
			if name == "cut short" {
				conn.(*net.TCPConn).CloseWrite()
			}
			conn.SetReadDeadline(time.Now().Add(30 * time.Second))
			if n, err := io.ReadAll(conn); len(n) != 0 || (err != nil && strings.Contains(err.Error(), "timeout")) {
				t.Errorf("%s (bulk %v): the connection lives on: %q, %v", name, bulk, n, err)
			}
			conn.Close()
		}
	}
	if len(b.got) != 0 {
		t.Errorf("something of it was delivered: %v", <-b.got)
	}
}

func FuzzFrame(f *testing.F) {
	e, _ := proto.Marshal(&logv1.Envelope{ClusterId: "test", From: 1, To: 2, Body: &logv1.Envelope_Raft{Raft: []byte("x")}})
	f.Add(appendFrame(nil, e))
	f.Add(appendFrame(appendFrame(nil, nil), []byte{0xff}))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, 0})
	f.Add([]byte{0, 0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		buf := bytes.Buffer{}
		read := 0
		for readFrame(r, &buf, 1<<10) == nil {
			if buf.Len() > 1<<10 {
				t.Fatal("a frame beyond the limit")
			}
			read += frameHeaderSize + buf.Len()
			if !bytes.Equal(b[read-buf.Len():read], buf.Bytes()) {
				t.Fatal("a frame is not what was there")
			}
			decodeEnvelope(buf.Bytes())
		}
	})
}

func TestClosedPeersEndNewConnections(t *testing.T) {
	a := newEnd(t, 1, "127.0.0.1:0", nil)
	b := newEnd(t, 2, "127.0.0.1:0", nil)
	b.Peers.Close() // the HTTP server continues

	// The finalizer of a leaked connection would close it too.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	_, err := a.dial(t.Context(), b.id, b.address, "", false)
	if !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("the error is %v, want the end of the connection", err)
	}
}

func TestKeepOpenConnectsEachLaneAndDeliversNothing(t *testing.T) {
	a := newEnd(t, 1, "127.0.0.1:0", nil)
	b := newEnd(t, 2, "127.0.0.1:0", nil)
	countConnections := func() int {
		b.mu.Lock()
		defer b.mu.Unlock()
		return len(b.in)
	}

	a.KeepOpen(&logv1.Node{Id: b.id, Address: b.address})
	for deadline := time.Now().Add(time.Minute); countConnections() < 3; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%d connections are open, want 3", countConnections())
		}
	}

	a.Send(a.messageTo(b, 7))
	if nonce := nonceOf(b.nextInput(t)); nonce != 7 {
		t.Errorf("the first input has the nonce %d, want 7", nonce)
	}
}
