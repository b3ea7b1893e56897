package peer

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// sendToVariable makes the test binary run sendHeartbeats, with the address that the variable has.
const sendToVariable = "BLIXARD_TEST_SEND_TO"

// sendHeartbeats sends node 2 a heartbeat every 100 ms, whose nonce is the time. It prints each PeerLost, and never returns.
func sendHeartbeats(address string) {
	sender := &end{id: 1, Peers: New(Config{Deliver: func(in core.Input) { fmt.Printf("%T\n", in) }})}
	sender.Identify(core.Identity{ClusterID: "test", ID: 1})
	for now := range time.Tick(100 * time.Millisecond) {
		sender.Send(sender.messageTo(&end{id: 2, address: address}, uint64(now.UnixNano())))
	}
}

// After 14 s, TCP would send its next retransmission 11 s later, and then deliver all stale messages.
func TestPeersReconnectAfterSilentOutage(t *testing.T) {
	const outage = 14 * time.Second
	t.Parallel()

	lan := netnstest.NewLAN(t)
	senderMachine := lan.Add(1)
	listener, _ := lan.Add(2).Listen(netnstest.Address(2) + ":7000")

	receiver := &end{got: make(chan core.Input, 10000)}
	receiver.Peers = New(Config{Deliver: func(in core.Input) { receiver.got <- in }})
	receiver.Identify(core.Identity{ClusterID: "test", ID: 2})
	receiver.server = &http.Server{Handler: receiver.Peers}
	go receiver.server.Serve(listener)
	defer receiver.shutDown()

	sender := exec.Command(os.Args[0])
	sender.Env = append(os.Environ(), sendToVariable+"="+listener.Addr().String())
	output, err := sender.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := senderMachine.Do(sender.Start); err != nil {
		t.Fatal(err)
	}
	defer sender.Wait()
	defer sender.Process.Kill()
	receiver.nextInput(t)

	lan.Unplug(2)
	unpluggedAt := time.Now()
	time.Sleep(outage)
	pluggedAt := time.Now()
	lan.Plug(2)

	stale := 0
	for {
		sentAt := time.Unix(0, int64(nonceOf(receiver.nextInput(t))))
		if sentAt.After(pluggedAt) {
			break
		}
		if sentAt.After(unpluggedAt) && sentAt.Before(unpluggedAt.Add(outage/2)) {
			stale++
		}
	}
	t.Logf("a new message arrived %v after the link had returned", time.Since(pluggedAt).Round(time.Millisecond))
	if stale > 0 {
		t.Errorf("%d messages from the first half of the outage came before it", stale)
	}

	sender.Process.Kill()
	for lines := bufio.NewScanner(output); lines.Scan(); {
		t.Errorf("the sender got %s, although the receiver was running", lines.Text())
	}
}

func TestLargeMessagesDelayNoRenewal(t *testing.T) {
	raftMessage := func(kind raftpb.MessageType) func(*core.Message) {
		return func(m *core.Message) { m.Raft = &raftpb.Message{Type: &kind} }
	}
	heartbeat := func(*core.Message) {}
	grant := func(m *core.Message) { m.Envelope.Body = &logv1.Envelope_Grant{Grant: &logv1.Grant{}} }
	forward := func(m *core.Message) { m.Envelope.Body = &logv1.Envelope_Forward{Forward: &logv1.Forward{}} }

	for name, c := range map[string]struct{ slow, urgent func(*core.Message) }{
		"a Raft heartbeat passes an append":              {raftMessage(raftpb.MsgApp), raftMessage(raftpb.MsgHeartbeat)},
		"a vote passes an append":                        {raftMessage(raftpb.MsgApp), raftMessage(raftpb.MsgVote)},
		"a Grant passes an append":                       {raftMessage(raftpb.MsgApp), grant},
		"a heartbeat passes a forwarded request":         {forward, heartbeat},
		"a Raft heartbeat passes a Grant":                {grant, raftMessage(raftpb.MsgHeartbeat)},
		"a Raft heartbeat's response passes a heartbeat": {heartbeat, raftMessage(raftpb.MsgHeartbeatResp)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newEnd(t, 1, "127.0.0.1:0", nil)
			b := newEnd(t, 2, "127.0.0.1:0", nil)

			// The slow message blocks its connection until the end of the test.
			const slowMark = "slow"
			b.cfg.Deliver = func(in core.Input) {
				b.got <- in
				if in.(core.Receive).Envelope.Address == slowMark {
					<-t.Context().Done()
				}
			}
			slow := a.messageTo(b, 1)
			slow.Envelope.Address = slowMark
			c.slow(&slow)
			a.Send(slow)
			b.nextInput(t)

			urgent := a.messageTo(b, 2)
			c.urgent(&urgent)
			a.Send(urgent)
			b.nextInput(t)
		})
	}
}
