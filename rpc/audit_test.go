package rpc_test

import (
	"log/slog"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// auditScene is a server with the user ann.
type auditScene struct {
	t    *testing.T
	node *rpctest.Node
	log  *rpctest.LogBuffer
	ann  client.API
}

func newAuditScene(t *testing.T, role blixardv1.Role) auditScene {
	log := &rpctest.LogBuffer{}
	node := &rpctest.Node{Log: slog.New(slog.NewTextHandler(log, nil))}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, node).BootHost(node.ID)
	return auditScene{t: t, node: node, log: log, ann: rpctest.Dial(t, rpctest.LoginAs(t, node, "ann", role), node).API}
}

func (s auditScene) must(_ any, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s auditScene) wantEvents(want int, phrase string) {
	s.t.Helper()
	view, err := s.node.Read(s.t.Context(), true)
	s.must(view, err)

	got := 0
	view.Events(0, func(event *logv1.Event) bool {
		if event.Principal == "ann" && strings.Contains(text.Sentence(event.Message), phrase) {
			got++
		}
		return true
	})
	if got != want {
		s.t.Errorf("%d events of ann have %q, want %d", got, phrase, want)
	}
}

func (s auditScene) wantLines(want int, phrase string) {
	s.t.Helper()
	if got := strings.Count(s.log.String(), phrase); got != want {
		s.t.Errorf("%d lines of the log have %q, want %d", got, phrase, want)
	}
}

func secretRequest(value string) *blixardv1.CreateSecretRequest {
	return &blixardv1.CreateSecretRequest{Name: "key", Replace: true, Spec: &blixardv1.SecretSpec{Value: []byte(value)}}
}

func TestRepeatedExportHasFewEventsAndAllLogLines(t *testing.T) {
	s := newAuditScene(t, blixardv1.Role_ROLE_ADMIN)
	for range 5 {
		stream, err := s.ann.Cluster.BackupCluster(t.Context(), &blixardv1.BackupClusterRequest{})
		s.must(stream, err)
		s.must(stream.Receive(), stream.Err())
		stream.Close()
	}

	s.wantEvents(3, "the key of the CA")
	s.wantLines(5, "user=ann kind=AUDIT_KIND_EXPORT_STATE")
}

func TestSecretOfADeletedVMCanBeTraced(t *testing.T) {
	s := newAuditScene(t, blixardv1.Role_ROLE_ADMIN)
	s.must(s.ann.Secret.CreateSecret(t.Context(), secretRequest("hunter2")))
	vm, err := s.ann.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "thief", Spec: &blixardv1.VMSpec{
		Source:     &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}},
		Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU,
		Interfaces: []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: "none"}}},
		Secrets:    []*blixardv1.SecretMount{{Secret: "key"}},
	}})
	s.must(vm, err)
	s.must(s.node.Server.Keys.FetchSecret(t.Context(), vm.Uid, "key"))
	s.must(s.node.Server.Keys.Fetch(t.Context(), vm.Uid))
	s.must(s.ann.VM.DeleteVM(t.Context(), &blixardv1.DeleteVMRequest{Name: "thief"}))

	s.wantEvents(1, "gets the secret key")
	s.wantLines(1, "host=n1 vm=thief secret=key")
	s.wantLines(1, "gets the SSH host key")
	s.wantLines(0, "hunter2")
}

func TestGuessesOfASecretAreLoggedAndLimited(t *testing.T) {
	s := newAuditScene(t, blixardv1.Role_ROLE_EDITOR)
	s.must(s.ann.Secret.CreateSecret(t.Context(), secretRequest("hunter2")))

	guess := &blixardv1.VMChange{Request: &blixardv1.VMChange_CreateSecret{CreateSecret: secretRequest("guess")}}
	plan := &blixardv1.PlanVMsRequest{Changes: []*blixardv1.VMChange{guess}}
	s.must(s.ann.VM.PlanVMs(t.Context(), plan))
	s.wantLines(1, "user=ann secret=key")

	for range 4000 {
		plan.Changes = append(plan.Changes, guess)
	}
	if _, err := s.ann.VM.PlanVMs(t.Context(), plan); connect.CodeOf(err) != connect.CodeResourceExhausted {
		t.Errorf("thousands of guesses return %v", err)
	}
}

func TestListOfProcessesIsAudited(t *testing.T) {
	s := newAuditScene(t, blixardv1.Role_ROLE_ADMIN)
	s.must(s.ann.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}))
	s.node.ReportVMs(s.node.ID)

	_, _ = s.ann.Guest.ListVMProcesses(t.Context(), &blixardv1.ListVMProcessesRequest{Name: "web"}) // the attempt counts
	s.wantEvents(1, "lists the processes of web")
}
