package access

import (
	"iter"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// fakeSecrets is a state with at most one secret and one VM.
type fakeSecrets struct {
	secret   *logv1.Secret
	vm       *logv1.VM
	history  []*logv1.Generation
	fallback *logv1.Generation
}

func (f *fakeSecrets) view() SecretView {
	return SecretView{
		Secret: func(name string) *logv1.Secret {
			if name != f.secret.GetName() {
				return nil
			}
			return f.secret
		},
		Mounting: func(string) iter.Seq[string] {
			if f.vm == nil {
				return slices.Values([]string{})
			}
			return slices.Values([]string{f.vm.Name})
		},
		VM:       func(string) *logv1.VM { return f.vm },
		History:  func(string) []*logv1.Generation { return f.history },
		Fallback: func(*logv1.VM) *logv1.Generation { return f.fallback },
	}
}

func storedKey() *logv1.Secret {
	created := &timestamppb.Timestamp{Seconds: 1}
	return &logv1.Secret{Name: "key", Uid: "uid-1", Revision: 5, Encrypted: []byte("old"), CreateTime: created, UpdateTime: created}
}

func specWithSecrets(names ...string) *blixardv1.VMSpec {
	spec := &blixardv1.VMSpec{}
	for _, name := range names {
		spec.Secrets = append(spec.Secrets, &blixardv1.SecretMount{Secret: name})
	}
	return spec
}

// updatedVM returns a state whose VM has had three specs, with the secrets v1, v2 and v3. The host still runs the second.
func updatedVM() *fakeSecrets {
	return &fakeSecrets{
		vm: &logv1.VM{
			Name: "web", Run: true, SpecGeneration: 3, Spec: specWithSecrets("v3"),
			Placement: &logv1.Placement{NodeId: 1},
			Status:    &logv1.VMStatus{Phase: logv1.Phase_PHASE_RUNNING, SpecGeneration: 2},
		},
		history: []*logv1.Generation{
			{SpecGeneration: 1, Spec: specWithSecrets("v1")},
			{SpecGeneration: 2, Spec: specWithSecrets("v2")},
		},
	}
}

// wantRefusal checks the reason of an error. A nil template stands for success.
func wantRefusal(t *testing.T, err *logv1.Error, want *text.Template) {
	t.Helper()
	reason := ""
	if want != nil {
		reason = want.Name
	}
	if err.GetReason() != reason {
		t.Errorf("got the error %v, want the reason %q", err, reason)
	}
}

func TestSecretsThatVMUses(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*fakeSecrets)
		want   string
	}{
		{"the running spec counts beside the current one", func(*fakeSecrets) {}, "v2 v3"},
		{"every spec since the running one counts", func(f *fakeSecrets) { f.vm.Status.SpecGeneration = 1 }, "v1 v2 v3"},
		{"a restart releases the earlier specs", func(f *fakeSecrets) { f.vm.Status.SpecGeneration = 3 }, "v3"},
		{"a guest that has ended runs no earlier spec", func(f *fakeSecrets) { f.vm.Status.Phase = logv1.Phase_PHASE_STOPPED }, "v3"},
		{"a VM without a host runs no earlier spec", func(f *fakeSecrets) { f.vm.Placement = nil }, "v3"},
		{"the fallback counts although it is older", func(f *fakeSecrets) { f.fallback = f.history[0] }, "v1 v2 v3"},
		{"a secret of two specs is listed once", func(f *fakeSecrets) { f.vm.Spec = specWithSecrets("v2") }, "v2"},
		{"a VM that is being deleted uses no secret", func(f *fakeSecrets) { f.vm.Deleting = true }, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			state := updatedVM()
			c.change(state)
			if got := strings.Join(state.view().UsedBy(state.vm), " "); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestHostGetsOnlySecretsOfItsVM(t *testing.T) {
	state := updatedVM()
	stopped := proto.CloneOf(state.vm)
	stopped.Run = false

	for _, c := range []struct {
		name   string
		vm     *logv1.VM
		secret string
		want   bool
	}{
		{"a secret of the current spec is permitted", state.vm, "v3", true},
		{"a secret of the running spec is permitted", state.vm, "v2", true},
		{"a secret of an older spec is denied", state.vm, "v1", false},
		{"a stopped VM gets no secret", stopped, "v3", false},
		{"an unknown VM gets no secret", nil, "v3", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := state.view().IsFor(c.vm, c.secret); got != c.want {
				t.Errorf("got %t, want %t", got, c.want)
			}
		})
	}
}

func TestSpecNeedsExistingSecrets(t *testing.T) {
	state := &fakeSecrets{secret: storedKey()}
	for _, c := range []struct {
		name string
		spec *blixardv1.VMSpec
		want *text.Template
	}{
		{"an existing secret is accepted", specWithSecrets("key"), nil},
		{"one missing secret rejects the spec", specWithSecrets("key", "missing"), text.SpecSecretNotFound},
	} {
		t.Run(c.name, func(t *testing.T) { wantRefusal(t, state.view().CheckSpec(c.spec), c.want) })
	}
}

func TestPutSecretRefusals(t *testing.T) {
	const largest = vmspec.MaxSecretBytes + sealBytes
	state := &fakeSecrets{secret: storedKey()}
	for _, c := range []struct {
		name, secret string
		bytes        int
		want         *text.Template
	}{
		{"an existing secret is replaced only on request", "key", 1, text.SecretExists},
		{"an empty value is rejected", "other", 0, text.SecretEmpty},
		{"the encryption does not count towards the limit", "other", largest, nil},
		{"a value above the limit is rejected", "other", largest + 1, text.SecretTooLarge},
	} {
		t.Run(c.name, func(t *testing.T) {
			op := &logv1.PutSecretOp{Name: c.secret, Encrypted: make([]byte, c.bytes)}
			_, err := state.view().Put(&logv1.Command{Op: &logv1.Command_PutSecret{PutSecret: op}}, "uid-2", 9, nil)
			wantRefusal(t, err, c.want)
		})
	}
}

func TestPutSecretRecord(t *testing.T) {
	earlier := storedKey().CreateTime
	now := &timestamppb.Timestamp{Seconds: 2}
	labels := map[string]string{"team": "db"}
	for _, c := range []struct {
		name   string
		stored *logv1.Secret
		value  string
		labels map[string]string
		want   *logv1.Secret
	}{
		{
			name: "a new secret gets the uid and the time of the entry", value: "new",
			want: &logv1.Secret{Name: "key", Uid: "uid-2", Revision: 9, Encrypted: []byte("new"), CreateTime: now, UpdateTime: now},
		},
		{
			name: "a replacement keeps the uid and the creation time", stored: storedKey(), value: "new",
			want: &logv1.Secret{Name: "key", Uid: "uid-1", Revision: 9, Encrypted: []byte("new"), CreateTime: earlier, UpdateTime: now},
		},
		{
			name: "a label changes the revision but not the update time", stored: storedKey(), value: "old", labels: labels,
			want: &logv1.Secret{Name: "key", Uid: "uid-1", Revision: 9, Encrypted: []byte("old"), CreateTime: earlier, UpdateTime: earlier, Labels: labels},
		},
		{name: "the same value changes nothing", stored: storedKey(), value: "old", want: storedKey()},
	} {
		t.Run(c.name, func(t *testing.T) {
			state := &fakeSecrets{secret: c.stored}
			op := &logv1.PutSecretOp{Name: "key", Encrypted: []byte(c.value), Replace: true}
			cmd := &logv1.Command{Tags: &logv1.TagChange{Labels: c.labels}, Op: &logv1.Command_PutSecret{PutSecret: op}}
			got, err := state.view().Put(cmd, "uid-2", 9, now)
			if err != nil || !logv1.Equal(got, c.want) {
				t.Errorf("got %v and the error %v, want %v", got, err, c.want)
			}
		})
	}
}

func TestResealSecret(t *testing.T) {
	resealed := storedKey()
	resealed.Encrypted = []byte("new")
	for _, c := range []struct {
		name        string
		stored      *logv1.Secret
		read, value string
		want        *logv1.Secret
	}{
		{"only the encrypted value changes", storedKey(), "old", "new", resealed},
		{"a user's replacement is not undone", storedKey(), "older", "new", nil},
		{"a deleted secret is not created again", nil, "old", "new", nil},
		{"an empty value is ignored", storedKey(), "old", "", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			state := &fakeSecrets{secret: c.stored}
			got := state.view().Reseal(&logv1.ResealSecretOp{Name: "key", Replaces: []byte(c.read), Encrypted: []byte(c.value)})
			if !logv1.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}

func TestDeleteSecret(t *testing.T) {
	for _, c := range []struct {
		name, secret, uid string
		revision          uint64
		want              *text.Template
	}{
		{name: "a secret of a spec that no longer runs can be deleted", secret: "v1"},
		{name: "a secret of the running spec is in use", secret: "v2", want: text.SecretInUse},
		{name: "a secret of the current spec is in use", secret: "v3", want: text.SecretInUse},
		{name: "the current uid and revision are accepted", secret: "v1", uid: "uid-1", revision: 5},
		{name: "another uid is a conflict", secret: "v1", uid: "uid-0", want: text.UIDDiffers},
		{name: "an older revision is a conflict", secret: "v1", revision: 4, want: text.RevisionDiffers},
	} {
		t.Run(c.name, func(t *testing.T) {
			state := updatedVM()
			state.secret = &logv1.Secret{Name: c.secret, Uid: "uid-1", Revision: 5}
			wantRefusal(t, state.view().CheckDelete(c.secret, c.uid, c.revision), c.want)
		})
	}
}

func TestSecretResponseOmitsValue(t *testing.T) {
	stored := storedKey()
	if value := SecretResponse(stored).GetSecret().Encrypted; value != nil {
		t.Errorf("the response has the value %q", value)
	}
	if !logv1.Equal(stored, storedKey()) {
		t.Errorf("the stored record has changed to %v", stored)
	}
}
