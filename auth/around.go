package auth

// Around returns the largest range around key that the caller may read, or else write. If it may do
// neither, the range is only the key. A nil end is above all keys.
func (c *Caller) Around(key []byte) (start, end []byte) {
	if c.Root() == nil {
		return nil, nil
	}
	if p := c.rules.of(c.name); p != nil {
		for _, granted := range []ranges{p.read, p.write} {
			if in, ok := granted.around(key); ok {
				return in.start, in.end
			}
		}
	}
	in := intervalOf(key, nil)
	return in.start, in.end
}
