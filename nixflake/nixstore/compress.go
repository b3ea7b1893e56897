package nixstore

import (
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
)

// maxWindow limits the memory that a sender can make a receiver use, in bytes.
const maxWindow = 8 << 20

// Compress writes to w what export writes, as zstd. Each write is small enough for one message.
func Compress(w io.Writer, export func(io.Writer) error) error {
	// Without concurrency the encoder has no goroutines to end, and writes one block of at most 128 KiB at a time.
	encoder, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return fmt.Errorf("compress an export: %w", err)
	}

	// The wrapper hides ReadFrom, with which the encoder would end the stream by itself.
	if err := export(struct{ io.Writer }{encoder}); err != nil {
		return err
	}
	return encoder.Close()
}

// Decompress returns a reader of what Compress has written to r.
func Decompress(r io.Reader) (io.Reader, error) {
	// Without concurrency the decoder has no goroutines to end, so it needs no Close.
	decoder, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
	if err != nil {
		return nil, fmt.Errorf("decompress an export: %w", err)
	}
	return decoder, nil
}
