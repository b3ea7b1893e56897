package specfile

import (
	"cmp"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

// sizeSuffix ends the name of each size in the API.
const sizeSuffix = "_bytes"

const mib = 1 << 20

// Units are powers of 1024 in each spelling, as in Docker and Compose: 2g, 2Gi, 2GB and 2GiB are equal.
const sizeSyntax = `^([0-9]{1,30}(?:\.[0-9]{1,40})?) ?([Bb]|[KkMmGgTt][Ii]?[Bb]?)$`

var (
	sizePattern = regexp.MustCompile(sizeSyntax)
	bareNumber  = regexp.MustCompile(`^[0-9.]+$`)
	units       = []string{"B", "KiB", "MiB", "GiB", "TiB"}
)

// parseSize returns the bytes of a size. Only 0 needs no unit.
func parseSize(text string) (uint64, *Error) {
	match := sizePattern.FindStringSubmatch(text)
	switch {
	case text == "0":
		return 0, nil
	case bareNumber.MatchString(text):
		return 0, invalid(fmt.Sprintf("%.40s has no unit", text), "add "+alternatives(units)+", as in 512MiB")
	case match == nil:
		return 0, invalid(fmt.Sprintf("%.40q is not a size", text), "write a number and a unit, such as 512MiB or 2GiB")
	}

	number := match[1]
	unit := match[2]
	size, _ := new(big.Rat).SetString(number) // the pattern has checked the number
	size.Mul(size, big.NewRat(unitBytes(unit), 1))
	switch {
	case !size.IsInt():
		return 0, invalid(text+" is not a whole number of bytes", "use a whole number, with a smaller unit if necessary")
	case !size.Num().IsUint64():
		return 0, invalid(text+" is too large", "use a smaller size")
	}
	return size.Num().Uint64(), nil
}

// unitBytes returns the size of a unit, in any spelling that sizeSyntax allows.
func unitBytes(unit string) int64 {
	power := strings.Index("BKMGT", strings.ToUpper(unit[:1]))
	return 1 << (10 * power)
}

// zeroSize rejects a size of 0, which the API would take for a request of the default.
func zeroSize() *Error {
	return invalid("the size is 0", "use a larger size, or leave the size out for its default")
}

// formatSize returns a size in the largest unit that is exact.
func formatSize(bytes uint64) string {
	unit := 0
	largest := len(units) - 1
	for unit < largest && bytes != 0 && bytes%1024 == 0 {
		bytes /= 1024
		unit++
	}
	return strconv.FormatUint(bytes, 10) + units[unit]
}

// Size is a flag for memory or disk space, in bytes. A value has the units of a file, and is a
// positive multiple of 1 MiB. A number without a unit means MiB.
type Size uint64

// UnmarshalText parses a size from a flag. The size must be a positive multiple of 1MiB.
func (s *Size) UnmarshalText(text []byte) error {
	bytes, err := parseSizeFlag(string(text), "MiB")
	if err != nil {
		return err
	}
	if bytes == 0 {
		return zeroSize()
	}
	if bytes%mib != 0 {
		return invalid(fmt.Sprintf("%s is not a multiple of 1MiB", text), fmt.Sprintf("use %dMiB", bytes/mib+1))
	}
	*s = Size(bytes)
	return nil
}

// MiB returns the size in MiB.
func (s Size) MiB() uint64 { return uint64(s) / mib }

// MemoryRange is a flag for a reservation and a limit, such as 256m-4g. One size stands for both.
type MemoryRange struct{ ReservationBytes, LimitBytes uint64 }

// UnmarshalText parses one Size, or two in ascending order with a hyphen between them.
func (r *MemoryRange) UnmarshalText(text []byte) error {
	first, second, isRange := strings.Cut(string(text), "-")
	if !isRange {
		second = first
	}

	var reservation, limit Size
	if err := cmp.Or(reservation.UnmarshalText([]byte(first)), limit.UnmarshalText([]byte(second))); err != nil {
		return err
	}
	if reservation > limit {
		return invalid(fmt.Sprintf("the reservation %s is larger than the limit %s", first, second), "use "+second+"-"+first)
	}
	*r = MemoryRange{ReservationBytes: uint64(reservation), LimitBytes: uint64(limit)}
	return nil
}

// Bytes is a flag for an amount of data, with the units of a file. A number without a unit means bytes.
type Bytes uint64

// UnmarshalText parses a number of bytes from a flag.
func (b *Bytes) UnmarshalText(text []byte) error {
	bytes, err := parseSizeFlag(string(text), "B")
	if err != nil {
		return err
	}
	*b = Bytes(bytes)
	return nil
}

func parseSizeFlag(text, defaultUnit string) (uint64, *Error) {
	if bareNumber.MatchString(text) {
		text += defaultUnit
	}
	return parseSize(text)
}
