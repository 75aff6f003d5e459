package kubeapi

import "reflect"

// Key names an object in its collection; a node or a namespace has only a name.
type Key struct{ Namespace, Name string }

// Store is what somebody keeps of a collection that he follows. The zero value knows nothing yet. It is for one
// goroutine at a time, and only Heed changes it.
type Store[T any] struct {
	Known  map[Key]*T // a value is replaced, and never changed
	Synced bool       // Known has been complete once
	Failed error      // why it is not followed

	stale map[Key]bool // not seen yet in the list that is being read
}

// Heed takes an event in, and tells whether that changes anything. Of an object for which read
// returns nothing nothing is kept.
func (s *Store[T]) Heed(e Event, read func(object []byte) (*T, error)) (changed bool) {
	which := Key{e.Namespace, e.Name}
	switch e.Kind {
	case Begun:
		s.stale = map[Key]bool{}
		for one := range s.Known {
			s.stale[one] = true
		}
	case Put:
		delete(s.stale, which)
		now, err := read(e.Object)
		if err != nil {
			s.Failed = err
			return false
		}
		return s.set(which, now)
	case Gone:
		return s.set(which, nil)
	case Synced:
		changed = !s.Synced || len(s.stale) > 0
		for one := range s.stale {
			delete(s.Known, one)
		}
		s.stale, s.Synced, s.Failed = nil, true, nil
	case Failed:
		s.Failed = e.Err
	}
	return changed
}

// set keeps an object as it is now, nil: not at all. Most changes are none of what is kept.
func (s *Store[T]) set(which Key, now *T) (changed bool) {
	if reflect.DeepEqual(s.Known[which], now) {
		return false
	}
	if now == nil {
		delete(s.Known, which)
		return true
	}
	if s.Known == nil {
		s.Known = map[Key]*T{}
	}
	s.Known[which] = now
	return true
}
