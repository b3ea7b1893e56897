package specfile

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// synonyms has the keys for words that other tools use.
var synonyms = map[string]string{
	"command":     "args",
	"container":   "image",
	"environment": "env",
	"id":          "name",
	"networks":    "interfaces",
	"packed":      "ref",
	"path":        "ref",
	"volumes":     "disks",
}

var (
	capital    = regexp.MustCompile(`([a-z])([A-Z])`)
	unitSuffix = regexp.MustCompile(`^(.*?)(?:_(bytes|mib|ms))?$`)
)

// suggest returns the advice for a key that a message does not have.
func (r *reader) suggest(m protoreflect.MessageDescriptor, key, value string) string {
	word, unit := normalizeKey(key)

	// The key may be a field of the API's VM, or one that only a deploy reads.
	if m == document && findField(m, word) == nil {
		if document.Fields().ByName(protoreflect.Name(word)) != nil {
			return "'blixard vm get NAME --spec' prints a VM as a spec file"
		}
		if findField(kinds[vmKind].ProtoReflect().Descriptor(), word) != nil {
			return deployAdvice
		}
	}

	for _, candidate := range []string{word, synonyms[word]} {
		if findField(m, candidate) != nil {
			return "write " + join(": ", candidate, withUnit(value, unit))
		}
	}
	if places := r.placesOf(word); len(places) > 0 {
		return "move it: " + strings.Join(places, ", ")
	}

	var keys []string
	for _, field := range fieldsOf(m) {
		keys = append(keys, keyOf(field))
	}
	if len(keys) == 0 {
		return "remove it"
	}
	if nearest := nearestKey(word, keys); nearest != "" {
		return fmt.Sprintf("did you mean %s?", nearest)
	}
	return "use " + alternatives(keys)
}

// normalizeKey returns a key in snake case, and the unit at its end separately: memory and mib for memoryMib.
func normalizeKey(key string) (word, unit string) {
	word = fmt.Sprintf("%.80s", key)
	word = capital.ReplaceAllString(word, "${1}_$2")
	word = strings.ToLower(strings.ReplaceAll(word, "-", "_"))
	if parts := unitSuffix.FindStringSubmatch(word); parts != nil {
		return parts[1], parts[2]
	}
	return word, ""
}

// placesOf describes each place in a document at which a word is a key.
func (r *reader) placesOf(word string) (places []string) {
	for parent, field := range allFields(r.root) {
		key := keyOf(field)
		isTopLevelSynonym := parent == "" && key == synonyms[word]
		if key == word || isTopLevelSynonym {
			places = append(places, cmp.Or(parent, "the top level")+" has "+key)
		}
	}
	return places
}

// withUnit returns the value of a key such as memory_mib as a file writes it, or "".
func withUnit(value, unit string) string {
	const bits = 40 // so that no unit overflows
	n, err := strconv.ParseUint(value, 10, bits)
	if err != nil {
		return ""
	}

	switch unit {
	case "bytes":
		return formatSize(n)
	case "mib":
		return formatSize(n * mib)
	case "ms":
		return formatDuration(time.Duration(n) * time.Millisecond)
	}
	return ""
}

// SuggestKey returns the one of keys that an unknown key most likely means, or "". The keys are in snake case.
func SuggestKey(unknown string, keys []string) string {
	word, _ := normalizeKey(unknown)
	if slices.Contains(keys, word) {
		return word
	}
	return nearestKey(word, keys)
}

// nearestKey returns the key that a word most likely means, or "".
func nearestKey(word string, keys []string) (nearest string) {
	if plural := word + "s"; slices.Contains(keys, plural) {
		return plural
	}

	least := len(word)/2 + 1
	for _, key := range keys {
		if strings.HasPrefix(key, word+"_") {
			return key
		}
		if d := editDistance(word, key); d < least {
			nearest = key
			least = d
		}
	}
	return nearest
}

// editDistance returns the Levenshtein distance.
func editDistance(a, b string) int {
	// After i rounds, row[j] is the distance between a[:i] and b[:j].
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}

	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost = 1 + min(diagonal, row[j], row[j+1])
			}
			diagonal = row[j+1]
			row[j+1] = cost
		}
	}
	return row[len(b)]
}
