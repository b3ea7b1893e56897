package repository

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"io"

	"github.com/blixard/blixard/rpc/backup/restic"
)

const (
	imageFile = "image"
	// digestPrefix begins the tag with the digest of an image.
	digestPrefix = "sha256="
)

// WriteImage stores a file that the caller has verified, and returns the bytes that were new to the repository.
func (r *Repository) WriteImage(ctx context.Context, digest string, file io.ReadSeeker) (addedBytes uint64, err error) {
	stored, err := r.parts.Restic.StoreFile(ctx, file, imageFile, imageTag, digestPrefix+digest)
	return stored.AddedBytes, err
}

// OpenImage fetches an image with a size in bytes, and calls progress meanwhile with the bytes that have arrived. If the
// content has another digest, Read returns an error instead of io.EOF.
func (r *Repository) OpenImage(ctx context.Context, listing *Listing, digest string, size uint64, progress func(uint64)) (io.ReadCloser, error) {
	if !listing.HasImage(digest) {
		return nil, restic.Damagedf("the image %.12s is missing", digest)
	}
	content, err := r.openFile(ctx, listing.images[digest], imageFile, size, progress)
	if err != nil {
		return nil, err
	}
	return &imageReader{ReadCloser: content, digest: digest, sum: sha256.New()}, nil
}

type imageReader struct {
	io.ReadCloser
	digest string
	sum    hash.Hash
}

func (r *imageReader) Read(buf []byte) (int, error) {
	n, err := r.ReadCloser.Read(buf)
	r.sum.Write(buf[:n])
	if err == io.EOF && hex.EncodeToString(r.sum.Sum(nil)) != r.digest {
		return n, restic.Damagedf("the image %.12s does not match its digest", r.digest)
	}
	return n, err
}
