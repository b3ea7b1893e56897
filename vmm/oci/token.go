package oci

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// ErrNoTokens is the error of a registry that requires the password with each request.
var ErrNoTokens = errors.New("the registry does not issue tokens")

// FetchToken exchanges the user's [Login] for a token that can only
// pull from the repository of an image. The token is empty if the user has no credentials, or the
// registry needs none. FetchToken runs on the machine of the user.
func FetchToken(ctx context.Context, reference string) (string, error) {
	ref, err := name.ParseReference(reference)
	if err != nil {
		return "", err
	}

	repository := ref.Context()
	credentials, err := authn.Resolve(ctx, userLogins, repository)
	if err != nil {
		return "", fmt.Errorf("look up the credentials: %w", err)
	}
	if credentials == authn.Anonymous {
		return "", nil
	}

	challenge, err := transport.Ping(ctx, repository.Registry, http.DefaultTransport)
	if err != nil {
		return "", fmt.Errorf("ask the registry how to log in: %w", explainRateLimit(err))
	}
	if challenge.Scheme == "" { // the registry requires no login
		return "", nil
	}
	if !strings.EqualFold(challenge.Scheme, "bearer") {
		return "", ErrNoTokens
	}

	scopes := []string{repository.Scope(transport.PullScope)}
	token, err := transport.Exchange(ctx, repository.Registry, credentials, http.DefaultTransport, scopes, challenge)
	if err != nil {
		return "", fmt.Errorf("request a token: %w", explainRateLimit(err))
	}
	return cmp.Or(token.AccessToken, token.Token), nil // a registry may use either field
}

// Download writes an image as an archive for Open. Download runs on the machine of the user, with their [Login].
func Download(ctx context.Context, reference string, w io.Writer) error {
	ref, err := name.ParseReference(reference)
	if err != nil {
		return err
	}

	image, err := remote.Image(ref,
		remote.WithContext(ctx),
		remote.WithAuthFromKeychain(userLogins),
		remote.WithPlatform(v1.Platform{OS: "linux", Architecture: Architecture}),
	)
	if err != nil {
		return explainRegistryError(err)
	}
	return explainRegistryError(tarball.Write(ref, image, w))
}
