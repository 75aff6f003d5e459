package datadir

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Wire types of protobuf (protobuf.dev/programming-guides/encoding), the lowest three bits of a field's tag.
const (
	wireVarint = 0
	wire64     = 1
	wireBytes  = 2
	wire32     = 5
)

var errShort = errors.New("a message ends within a field")

// field is what a message has by one number: the one or the other. It is zero if there is none.
type field struct {
	number uint64
	data   []byte // a part of the message
}

// parseMessage reads the first fields of a protobuf message, by their numbers, and passes over the others.
func parseMessage(message []byte) (fields [4]field, err error) {
	for len(message) > 0 {
		tag, n := binary.Uvarint(message)
		if n <= 0 {
			return fields, errShort
		}
		if tag>>3 == 0 {
			return fields, errors.New("a message has a field without a number")
		}
		var f field
		if f, message, err = cutField(message[n:], tag&7); err != nil {
			return fields, err
		}
		if tag>>3 < uint64(len(fields)) {
			fields[tag>>3] = f
		}
	}
	return fields, nil
}

// cutField reads the value that a message begins with.
func cutField(message []byte, wire uint64) (f field, rest []byte, err error) {
	var size uint64
	switch wire {
	case wire32:
		size = 4
	case wire64:
		size = 8
	case wireVarint, wireBytes:
		value, n := binary.Uvarint(message)
		if n <= 0 {
			return field{}, nil, errShort
		}
		if wire == wireVarint {
			return field{number: value}, message[n:], nil
		}
		size, message = value, message[n:]
	default:
		return field{}, nil, fmt.Errorf("a message has a field of the wire type %d", wire)
	}
	if size > uint64(len(message)) {
		return field{}, nil, errShort
	}
	return field{data: message[:size]}, message[size:], nil
}
