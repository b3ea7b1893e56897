package artifact

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Fetcher opens a stream of an artifact. Ensure passes one address at a time, verifies the data,
// and closes the stream. The Fetcher must end a stalled stream with an error.
type Fetcher interface {
	Fetch(ctx context.Context, source *logv1.ArtifactSource) (io.ReadCloser, error)
}

// retryDelays has the delay before each round over all addresses.
var retryDelays = []time.Duration{0, 300 * time.Millisecond, 2 * time.Second}

// Ensure fetches an artifact unless the store has it. Each address is tried several times.
// Concurrent calls for one artifact fetch it once.
func (s *Store) Ensure(ctx context.Context, fetcher Fetcher, source *logv1.ArtifactSource) error {
	a := source.GetArtifact()
	if _, err := s.pathOf(a.GetDigest()); err != nil {
		return err
	}
	err := s.checkStored(ctx, a)
	if err == nil || !errors.Is(err, ErrMissing) && !errors.Is(err, ErrCorrupt) {
		return err
	}
	if fetcher == nil || len(source.Addresses) == 0 {
		return fmt.Errorf("%w: %s, and no node is known to have it: push the image again", ErrMissing, a.Digest)
	}
	defer s.lockDigest(a.Digest)()
	if have, ok := s.Has(a.Digest); ok && have == a.SizeBytes {
		return nil // a concurrent call has fetched it
	}
	for _, pause := range retryDelays {
		select {
		case <-ctx.Done():
			return fmt.Errorf("fetch artifact %s: %w", shortDigest(a.Digest), ctx.Err())
		case <-time.After(pause):
		}
		if err = s.tryAddresses(ctx, fetcher, source); err == nil || errors.Is(err, ErrFull) || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// checkStored returns an error unless the store has the artifact with the right content and size.
func (s *Store) checkStored(ctx context.Context, a *blixardv1.ImageRef) error {
	f, err := s.Open(ctx, a.Digest)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err == nil && uint64(st.Size()) != a.SizeBytes {
		return fmt.Errorf("artifact %s has %d bytes, not %d as in the VM's spec: correct the spec", a.Digest, st.Size(), a.SizeBytes)
	}
	return err
}

// tryAddresses asks each address once.
func (s *Store) tryAddresses(ctx context.Context, fetcher Fetcher, source *logv1.ArtifactSource) error {
	var words []string
	for _, address := range source.Addresses {
		err := s.fetchFrom(ctx, fetcher, address, source.Artifact)
		if err == nil || errors.Is(err, ErrFull) {
			return err
		}
		words = append(words, fmt.Sprintf("%s: %v", address, err))
	}
	return fmt.Errorf("fetch artifact %s: %s", shortDigest(source.Artifact.Digest), strings.Join(words, "; "))
}

func (s *Store) fetchFrom(ctx context.Context, fetcher Fetcher, address string, a *blixardv1.ImageRef) error {
	r, err := fetcher.Fetch(ctx, &logv1.ArtifactSource{Artifact: a, Addresses: []string{address}})
	if err != nil {
		return err
	}
	defer r.Close()
	return s.Put(ctx, r, a.Digest, a.SizeBytes)
}
