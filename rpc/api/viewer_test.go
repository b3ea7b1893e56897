package api_test

import (
	"fmt"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// viewerScene is a podScene with the VM db, which has a password in its command and in a label.
type viewerScene struct {
	podScene
	callers map[blixardv1.Role]*client.Client
}

func newViewerScene(t *testing.T, project string) viewerScene {
	s := viewerScene{podScene: newPodScene(t), callers: map[blixardv1.Role]*client.Client{}}
	for role := blixardv1.Role_ROLE_VIEWER; role <= blixardv1.Role_ROLE_ADMIN; role++ {
		s.callers[role] = rpctest.Dial(t, rpctest.LoginAs(t, s.node, fmt.Sprint("user", int(role)), role), s.node)
	}

	image := &blixardv1.ContainerImage{Reference: "app", SizeBytes: 16 << 20, Args: []string{"--requirepass", "hunter3"}}
	spec := &blixardv1.VMSpec{
		MemoryBytes:   32 << 20,
		Source:        &blixardv1.VMSpec_Image{Image: image},
		Interfaces:    []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}},
		RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_NEVER,
	}
	create := &blixardv1.CreateVMRequest{Name: "db", Project: project, Spec: spec, Labels: map[string]string{"key": "hunter4"}}
	s.must(s.admin.API.VM.CreateVM(t.Context(), create))
	return s
}

// reportDB reports db as running, with some changes.
func (s viewerScene) reportDB(change func(*logv1.Observation)) {
	s.Lock()
	defer s.Unlock()
	observed := s.ObserveRunning(s.State.VM("db"))
	change(observed)

	host := s.State.Node(s.node.ID).Host
	report := &logv1.HostReportOp{NodeId: s.node.ID, BootId: host.BootId, Epoch: host.Epoch, Observations: []*logv1.Observation{observed}}
	s.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
}

// wantReaders checks that the password is in an answer or an error exactly for a role and those above it.
func (s viewerScene) wantReaders(lowest blixardv1.Role, what string, call func(*client.Client) (any, error)) {
	s.t.Helper()
	for role, caller := range s.callers {
		answer, err := call(caller)
		if got := fmt.Sprint(answer, err); strings.Contains(got, "hunter3") != (role >= lowest) {
			s.t.Errorf("in %s, %v reads %s", what, role, got)
		}
	}
}

func TestFailureShowsItsCauseOnlyToThoseWhoMayChangeTheVM(t *testing.T) {
	for project, lowest := range map[string]blixardv1.Role{"": blixardv1.Role_ROLE_EDITOR, "cache": blixardv1.Role_ROLE_ADMIN} {
		ctx := t.Context()
		s := newViewerScene(t, project)
		wait := func(c *client.Client) (any, error) {
			healthy := blixardv1.VMCondition_VM_CONDITION_HEALTHY
			return c.API.VM.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: "db", Condition: healthy, Timeout: durationpb.New(0)})
		}
		failure := &logv1.Failure{Attempt: 1, Reason: "Exited", ExitCode: 127, Message: "the program did not start: redis hunter3: not found"}

		s.reportDB(func(o *logv1.Observation) {
			o.Attempt = 2
			o.LastFailure = failure
			o.Health = logv1.HealthState_HEALTH_STATE_UNHEALTHY
			o.HealthMessage = "exit code 1: wrong password hunter3"
		})
		s.wantReaders(lowest, "the status", func(c *client.Client) (any, error) {
			vm, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "db"})
			return vm.GetStatus(), err
		})
		s.wantReaders(lowest, "the history", func(c *client.Client) (any, error) {
			return c.API.VM.ListVMGenerations(ctx, &blixardv1.ListVMGenerationsRequest{Name: "db"})
		})
		s.wantReaders(lowest, "the events", func(c *client.Client) (any, error) {
			return c.API.Event.ListEvents(ctx, &blixardv1.ListEventsRequest{})
		})
		s.wantReaders(lowest, "the alerts", func(c *client.Client) (any, error) {
			return c.API.Alert.ListAlerts(ctx, &blixardv1.ListAlertsRequest{})
		})
		s.wantReaders(lowest, "the explanation", func(c *client.Client) (any, error) {
			return c.API.VM.ExplainVM(ctx, &blixardv1.ExplainVMRequest{Name: "db"})
		})

		s.reportDB(func(o *logv1.Observation) {
			o.Attempt = 2
			o.Phase = logv1.Phase_PHASE_FAILED
			o.Reason = failure.Reason
			o.Message = failure.Message
			o.ExitCode = failure.ExitCode
		})
		s.wantReaders(lowest, "a failed wait", wait)

		s.reportDB(func(o *logv1.Observation) {
			o.Attempt = 2
			o.Phase = logv1.Phase_PHASE_PENDING
			o.Reason = "BootFailed"
			o.Message = "bad kernel argument hunter3"
		})
		s.wantReaders(lowest, "a wait that times out", wait)
	}
}

func TestSelectorConfirmsNoHiddenLabel(t *testing.T) {
	guess := map[string]string{"key": "hunter4"}
	for project, lowest := range map[string]blixardv1.Role{"": blixardv1.Role_ROLE_VIEWER, "cache": blixardv1.Role_ROLE_ADMIN} {
		ctx := t.Context()
		s := newViewerScene(t, project)
		secret := &blixardv1.CreateSecretRequest{Name: "pw", Project: project, Labels: guess, Spec: &blixardv1.SecretSpec{Value: []byte("x")}}
		if _, err := s.admin.API.Secret.CreateSecret(ctx, secret); err != nil {
			t.Fatal(err)
		}

		for role, caller := range s.callers {
			check := func(what string, isFound bool, err error) {
				if err != nil || isFound != (role >= lowest) {
					t.Errorf("for %v and the project %q, %s has the label: %t (%v)", role, project, what, isFound, err)
				}
			}

			vm, err := caller.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "db"})
			check("the VM", vm.GetLabels()["key"] == "hunter4", err)
			vms, err := caller.API.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{Labels: guess})
			check("the list of VMs", len(vms.GetVms()) > 0, err)
			secrets, err := caller.API.Secret.ListSecrets(ctx, &blixardv1.ListSecretsRequest{Labels: guess})
			check("the list of secrets", len(secrets.GetSecrets()) > 0, err)

			stream, err := caller.API.Watch.Watch(ctx, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Labels: guess})
			if err != nil || !stream.Receive() {
				t.Fatal(err, stream.Err())
			}
			check("the watch", len(stream.Msg().Vms) > 0, stream.Close())
		}
	}
}

func TestViewerReadsNoBuildLog(t *testing.T) {
	s := newViewerScene(t, "")
	stream, err := s.callers[blixardv1.Role_ROLE_VIEWER].API.VM.StreamVMLogs(t.Context(), &blixardv1.StreamVMLogsRequest{Name: "db", Build: true})
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	for stream.Receive() { // the first message only opens the stream
	}
	if connect.CodeOf(stream.Err()) != connect.CodePermissionDenied {
		t.Errorf("the stream ends with %v", stream.Err())
	}
}
