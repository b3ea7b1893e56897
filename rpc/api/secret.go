package api

import (
	"context"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

// Sealer encrypts the values of secrets. hostapi.Keys implements it.
type Sealer interface {
	// SealSecret encrypts a value. If the secret has that value, the result is the bytes of its record.
	SealSecret(ctx context.Context, name string, value []byte) ([]byte, error)
	// SecretDiffers reports whether a record certainly has another value.
	SecretDiffers(stored *logv1.Secret, value []byte) bool
}

type secretService struct {
	editor
	keys Sealer
}

// NewSecretService returns SecretService of the public API.
func NewSecretService(store backend.Store, changes *gate.Submitter, keys Sealer) blixardv1connect.SecretServiceHandler {
	return secretService{editor{store, changes}, keys}
}

func createSecretCommand(ctx context.Context, keys Sealer, req *blixardv1.CreateSecretRequest) (*logv1.Command, error) {
	value := req.GetSpec().GetValue()
	if err := apierr.From(vmspec.ValidateSecret(req.Name, len(value))); err != nil {
		return nil, err
	}
	encrypted, err := keys.SealSecret(ctx, req.Name, value)
	if err != nil {
		return nil, err
	}

	op := &logv1.PutSecretOp{Name: req.Name, Encrypted: encrypted, Replace: req.Replace}
	return &logv1.Command{Project: req.Project, Tags: tagsOf(req.Labels, req.Annotations), Op: &logv1.Command_PutSecret{PutSecret: op}}, nil
}

func (s secretService) CreateSecret(ctx context.Context, req *blixardv1.CreateSecretRequest) (*blixardv1.Secret, error) {
	cmd, err := createSecretCommand(ctx, s.keys, req)
	if err != nil {
		return nil, err
	}
	resp, err := s.changes.Submit(ctx, req.RequestId, cmd)
	if err != nil {
		return nil, err
	}

	// The hash of a request does not cover the value, so this may be the answer to an earlier request with the same id.
	view := s.localState(ctx)
	stored := view.Secret(req.Name)
	isFromAnswer := stored != nil && stored.Revision == resp.GetSecret().Revision
	if isFromAnswer && s.keys.SecretDiffers(stored, req.Spec.Value) {
		return nil, apierr.From(text.Error(logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED, "", text.RequestIDReused))
	}
	return secretIn(view, resp.GetSecret()), nil
}

func secretIn(view *cluster.State, r *logv1.Secret) *blixardv1.Secret {
	return resource.Secret(r, view.SecretView().Users(r.Name))
}

func (s secretService) GetSecret(ctx context.Context, req *blixardv1.GetSecretRequest) (*blixardv1.Secret, error) {
	view, r, err := backend.Find(ctx, s.store, req.Name, req.Stale, (*cluster.State).Secret, text.SecretNotFound)
	if err != nil {
		return nil, err
	}
	return secretIn(view, r), nil
}

func (s secretService) ListSecrets(ctx context.Context, req *blixardv1.ListSecretsRequest) (*blixardv1.ListSecretsResponse, error) {
	if err := apierr.From(vmspec.ValidateLabels("labels", req.Labels)); err != nil {
		return nil, err
	}
	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return nil, err
	}

	resp := &blixardv1.ListSecretsResponse{Revision: view.Revision()}
	for r := range listed[*logv1.Secret](view, "", req.Labels) {
		if gate.CallerOf(ctx).MaySelect(r, req.Labels) {
			resp.Secrets = append(resp.Secrets, secretIn(view, r))
		}
	}
	return resp, nil
}

func (s secretService) DeleteSecret(ctx context.Context, req *blixardv1.DeleteSecretRequest) (*blixardv1.Secret, error) {
	if err := apierr.From(vmspec.ValidateName(req.Name)); err != nil {
		return nil, err
	}

	cmd := &logv1.Command{Op: &logv1.Command_DeleteSecret{DeleteSecret: &logv1.DeleteSecretOp{Name: req.Name}}}
	return submitChange(ctx, s.changes, req, cmd, func(resp *logv1.Response) *blixardv1.Secret {
		return resource.Secret(resp.GetSecret(), nil)
	})
}
