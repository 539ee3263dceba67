require "dalli"
require "minitest/autorun"
require "securerandom"

# Dalli before version 5, which speaks the binary protocol by default.
class DalliTest < Minitest::Test
  def connect
    password = ENV["HYPERCACHE_AUTH_TOKEN"]
    Dalli::Client.new(ENV.fetch("MEMCACHED"), password ? { username: "default", password: password } : {})
  end

  def setup
    @one, @other, @key = connect, connect, SecureRandom.hex
  end

  def test_it_stores_and_counts
    assert @one.add(@key, { a: 1 }, 600)
    refute @other.add(@key, 2)
    assert @other.cas(@key) { |value| value.merge(b: 2) }
    refute @other.cas(@key) { @one.set(@key, "first") && "second" }
    assert @one.touch(@key, 900)
    assert_equal "first", @other.gat(@key, 600)
    assert @one.delete(@key)
    assert_nil @other.incr(@key)
    assert_equal [5, 3], [@one.incr(@key, 1, 600, 5), @other.decr(@key, 2)]
    assert_operator @one.stats.values.first["curr_items"].to_i, :>, 0
  end

  def test_it_writes_quietly_and_reads_many_keys
    values = (1..100).to_h { |number| ["#{@key}:#{number}", number] }
    @one.multi { values.each { |key, value| @one.set(key, value, 600) } }
    assert_equal values, @other.get_multi("none", *values.keys)
  end
end
