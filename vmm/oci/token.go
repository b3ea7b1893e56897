package oci

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// ErrNoTokens is the error of a registry that requires the password with each request.
var ErrNoTokens = errors.New("the registry does not issue tokens, and passwords are not sent to a cluster")

// FetchToken exchanges the credentials of 'docker login' or 'podman login' for a token that can only
// pull from the repository of an image. The token is empty if the user has no credentials, or the
// registry needs none. FetchToken runs on the machine of the user.
func FetchToken(ctx context.Context, reference string) (string, error) {
	ref, err := name.ParseReference(reference)
	if err != nil {
		return "", err
	}
	repository := ref.Context()
	credentials, err := authn.Resolve(ctx, authn.DefaultKeychain, repository)
	if err != nil || credentials == authn.Anonymous {
		return "", err
	}
	challenge, err := transport.Ping(ctx, repository.Registry, http.DefaultTransport)
	if err != nil || challenge.Scheme == "" {
		return "", err
	}
	if !strings.EqualFold(challenge.Scheme, "bearer") {
		return "", ErrNoTokens
	}
	token, err := transport.Exchange(ctx, repository.Registry, credentials, http.DefaultTransport, []string{repository.Scope(transport.PullScope)}, challenge)
	if err != nil {
		return "", err
	}
	return cmp.Or(token.AccessToken, token.Token), nil
}
