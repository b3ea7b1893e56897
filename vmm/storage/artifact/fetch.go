package artifact

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// Fetcher reads artifacts from the servers, which keep them for the cluster.
type Fetcher interface {
	// Servers returns the addresses to try, in order.
	Servers() []string
	// Fetch opens a stream, which Ensure verifies and closes. A stalled stream must end with an error.
	Fetch(ctx context.Context, address, digest string) (io.ReadCloser, error)
}

// retryDelays has the delay before each round over all addresses.
var retryDelays = []time.Duration{0, 300 * time.Millisecond, 2 * time.Second}

// Ensure fetches an artifact unless the store has it. Each address is tried several times.
// Concurrent calls for one artifact fetch it once.
func (s *Store) Ensure(ctx context.Context, fetcher Fetcher, artifact *blixardv1.ImageRef) error {
	if _, err := s.pathOf(artifact.GetDigest()); err != nil {
		return err
	}

	err := s.checkStored(ctx, artifact)
	needsFetch := errors.Is(err, ErrMissing) || errors.Is(err, ErrCorrupt)
	if !needsFetch {
		return err
	}
	if fetcher == nil || len(fetcher.Servers()) == 0 {
		return fmt.Errorf("%w: %s, and no node is known to have it: push the image again", ErrMissing, artifact.Digest)
	}

	unlock := s.lockDigest(artifact.Digest)
	defer unlock()
	if s.hasWithSize(artifact.Digest, artifact.SizeBytes) {
		return nil // a concurrent call has fetched it
	}
	return s.fetchWithRetries(ctx, fetcher, artifact)
}

// fetchWithRetries asks all addresses once after each of retryDelays, and returns the error of the last round.
func (s *Store) fetchWithRetries(ctx context.Context, fetcher Fetcher, artifact *blixardv1.ImageRef) error {
	var err error
	for _, delay := range retryDelays {
		if !ctxtime.Sleep(ctx, delay) {
			return fmt.Errorf("fetch artifact %s: %w", shortDigest(artifact.Digest), ctx.Err())
		}

		err = s.tryAddresses(ctx, fetcher, artifact)
		if err == nil {
			return nil
		}
		if errors.Is(err, ErrFull) || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// checkStored returns an error unless the store has the artifact with the right content and size.
func (s *Store) checkStored(ctx context.Context, artifact *blixardv1.ImageRef) error {
	file, err := s.Open(ctx, artifact.Digest)
	if err != nil {
		return err
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return err
	}
	if uint64(info.Size()) != artifact.SizeBytes {
		return fmt.Errorf("artifact %s has %d bytes, not %d as in the VM's spec: correct the spec",
			artifact.Digest, info.Size(), artifact.SizeBytes)
	}
	return nil
}

// tryAddresses asks each address once, until one succeeds or the disk is full.
func (s *Store) tryAddresses(ctx context.Context, fetcher Fetcher, artifact *blixardv1.ImageRef) error {
	var failures []string
	for _, address := range fetcher.Servers() {
		err := s.fetchFrom(ctx, fetcher, address, artifact)
		if err == nil || errors.Is(err, ErrFull) {
			return err
		}
		failures = append(failures, fmt.Sprintf("%s: %v", address, err))
	}
	return fmt.Errorf("fetch artifact %s: %s; if no server has it, push the image again", shortDigest(artifact.Digest), strings.Join(failures, "; "))
}

func (s *Store) fetchFrom(ctx context.Context, fetcher Fetcher, address string, artifact *blixardv1.ImageRef) error {
	stream, err := fetcher.Fetch(ctx, address, artifact.Digest)
	if err != nil {
		return err
	}
	defer stream.Close()
	return s.Put(ctx, stream, artifact.Digest, artifact.SizeBytes)
}
