package torture_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/torture"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// apiSubject is the state of the cluster. Its clients read and write a label of VMs that no host can run.
type apiSubject struct{ *tortureRun }

var registerVMs = []string{"register-1", "register-2"}

const (
	registerLabel = "value"
	apiPause      = 300 * time.Millisecond
	// writeTimeout outlasts most faults, because a write with an unknown outcome makes the history harder to check.
	writeTimeout = time.Minute
)

func newAPISubject(r *tortureRun) subject { return apiSubject{r} }

func (s apiSubject) vms() []string { return nil }

// examine has nothing to add, because the clients have recorded the history.
func (s apiSubject) examine() {}

func (s apiSubject) create() {
	for _, name := range registerVMs {
		s.insist("--no-wait", "vm", "create", name, "--require", "host=none", "--process", "--", "/bin/true")
	}
}

func (s apiSubject) remove() {
	for _, name := range registerVMs {
		s.insist("vm", "delete", "-y", name)
	}
}

// clients returns one for each node that stays there, and one that repeats its requests at other nodes.
func (s apiSubject) clients() []subjectClient {
	roaming := &apiClient{run: s.tortureRun, Client: s.dialWithToken()}
	clients := []subjectClient{{service: "API", pause: apiPause, ask: roaming.readAndWrite}}
	for i, m := range s.machines {
		local := &apiClient{run: s.tortureRun, Client: s.dial(m), number: i + 1}
		clients = append(clients, subjectClient{pause: apiPause, ask: local.readAndWrite})
	}
	return clients
}

// dialWithToken returns a client that reaches all nodes through the switch. Request ids belong to a user, and only a
// token is the same user at each node.
func (s apiSubject) dialWithToken() *client.Client {
	created := s.blixard(*tortureTimeout, "token", "create", "roaming", "--role", "admin")
	token, err := mtls.ParseToken(created.out)
	if err != nil {
		s.t.Fatalf("%v: %v", err, created)
	}

	var relays []string
	for _, m := range s.machines {
		relays = append(relays, s.startRelay(m))
	}
	c := client.Dial(relays, token.TLS())
	s.t.Cleanup(c.Close)
	return c
}

// startRelay returns a local address whose connections lead from the client's machine to a node.
func (s apiSubject) startRelay(m *tortureMachine) (address string) {
	listener := orPanic(net.Listen("tcp", "127.0.0.1:0"))
	s.t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go s.relay(conn, m)
		}
	}()
	return listener.Addr().String()
}

// relay breaks each connection in the middle of some answer, because few faults hit the moment after a commit.
func (s apiSubject) relay(caller net.Conn, m *tortureMachine) {
	const mostAnswerBytes = 64 << 10

	defer s.failOnPanic()
	defer caller.Close()
	node, err := s.dialFrom(s.rig.Client, m.Address)
	if err != nil {
		return
	}

	// The client notices the errors of both directions.
	go func() {
		defer node.Close()
		_, _ = io.Copy(node, caller)
	}()
	_, _ = io.CopyN(caller, node, rand.Int64N(mostAnswerBytes))
}

type apiClient struct {
	*client.Client
	run    *tortureRun
	number int
	writes int
}

// readAndWrite reads a register, and may then change it. So a client whose node is down sends no writes.
func (c *apiClient) readAndWrite() error {
	c.run.restoring.RLock()
	defer c.run.restoring.RUnlock()

	vm, err := c.read(registerVMs[rand.IntN(len(registerVMs))])
	if err != nil {
		return err
	}

	verb := []torture.Verb{torture.Read, torture.Read, torture.Write, torture.Swap}[rand.IntN(4)]
	if verb == torture.Read {
		return nil
	}
	return c.write(verb, vm)
}

func (c *apiClient) read(name string) (*blixardv1.VM, error) {
	ctx, cancel := context.WithTimeout(c.run.ctx, briefly)
	defer cancel()

	began := c.run.now()
	vm, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name})
	value := vm.GetLabels()[registerLabel]
	if connect.CodeOf(err) == connect.CodeNotFound {
		value = "the VM does not exist" // which the judge rejects
	} else if err != nil {
		return nil, err
	}

	c.run.addOperation(began, torture.Operation{Client: c.number, Verb: torture.Read, Register: name, Value: value, Outcome: torture.Done})
	return vm, err
}

// write changes a register that the client has just read.
func (c *apiClient) write(verb torture.Verb, vm *blixardv1.VM) error {
	ctx, cancel := context.WithTimeout(c.run.ctx, writeTimeout)
	defer cancel()

	c.writes++
	op := torture.Operation{Client: c.number, Verb: verb, Register: vm.Name, Value: fmt.Sprintf("%d-%d", c.number, c.writes)}
	request := &blixardv1.UpdateVMRequest{
		Name:       vm.Name,
		Labels:     map[string]string{registerLabel: op.Value},
		UpdateMask: []string{"labels." + registerLabel},
	}
	if verb == torture.Swap {
		op.Expected = vm.Labels[registerLabel]
		request.Revision = vm.Revision
	}

	began := c.run.now()
	_, err := c.API.VM.UpdateVM(ctx, request)
	switch {
	case err == nil:
		op.Outcome = torture.Done
	case verb == torture.Swap && connect.CodeOf(err) == connect.CodeAborted:
		op.Outcome = torture.Conflict
		err = nil
	default:
		op.Outcome = torture.Unknown
	}
	c.run.addOperation(began, op)
	return err
}

// addOperation adds an operation that has just returned to the history.
func (r *tortureRun) addOperation(began time.Duration, op torture.Operation) {
	op.Span = torture.Span{From: began, To: r.now()}
	r.note(func(record *torture.Record) { record.History = append(record.History, op) })
}
