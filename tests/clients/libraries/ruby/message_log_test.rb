require "minitest/autorun"
require "redis"
require "securerandom"
require "timeout"

# A log of messages that works like the Redis backend of message_bus. Debian has no package of that gem.
class MessageLogTest < Minitest::Test
  PUBLISHERS = 6
  MESSAGES = 50
  TOPICS = %w[news chat].freeze
  GUARD_S = 120

  # Numbers a message, logs it and announces it: once among all messages, and once within its topic.
  # As in the gem, the channel is declared as a key.
  POST = <<~LUA.freeze
    local ids = {redis.call("INCR", KEYS[1]), redis.call("INCR", KEYS[2])}
    local entry = table.concat({ids[1], ids[2], ARGV[1]}, " ")
    for index, id in ipairs(ids) do
      redis.call("ZADD", KEYS[2 + index], id, entry)
      redis.call("EXPIRE", KEYS[2 + index], 600)
    end
    redis.call("PUBLISH", KEYS[5], entry)
    return entry
  LUA

  def setup
    @name = SecureRandom.hex
  end

  def connect = Redis.new(url: "redis://#{ENV.fetch("REDIS")}")

  def backlog(redis, topic) = redis.zrangebyscore("#{@name}:log:#{topic}", 1, "+inf")

  def publish(publisher)
    redis = connect
    Array.new(MESSAGES) do |number|
      topic = TOPICS[(publisher + number) % TOPICS.size]
      keys = ["id:all", "id:#{topic}", "log:all", "log:#{topic}", "channel"].map { |key| "#{@name}:#{key}" }
      redis.eval(POST, keys: keys, argv: ["#{topic} #{publisher}-#{number}"])
    end
  end

  # Yields once it is subscribed, and returns what it hears before "end".
  def listen
    subscriber, reader, heard = connect, connect, []
    subscriber.subscribe("#{@name}:channel") do |on|
      on.subscribe { yield }
      on.message do |_, entry|
        next subscriber.unsubscribe if entry == "end"

        heard << entry
        # The gem fills a gap from the backlog, so that must already have all earlier messages.
        assert_equal [*1..entry.to_i], backlog(reader, "all").map(&:to_i).first(entry.to_i)
        reader.publish("#{@name}:channel", "end") if heard.size == PUBLISHERS * MESSAGES
      end
    end
    heard
  end

  def test_concurrent_messages_are_numbered_logged_and_heard_once_in_order
    publishers = nil
    heard = Timeout.timeout(GUARD_S) do
      listen { publishers = Array.new(PUBLISHERS) { |number| Thread.new { publish(number) } } }
    end
    posted = publishers.flat_map(&:value).sort_by(&:to_i)
    assert_equal [*1..PUBLISHERS * MESSAGES], posted.map(&:to_i)
    assert_equal posted, heard
    redis = connect
    assert_equal posted, backlog(redis, "all")
    posted.group_by { |entry| entry.split[2] }.each do |topic, entries|
      assert_equal [*1..entries.size], entries.map { |entry| entry.split[1].to_i }
      assert_equal entries, backlog(redis, topic)
    end
  end
end
