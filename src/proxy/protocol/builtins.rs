//! The words that may stand before `(` without calling a stored function. A word that is missing here only
//! makes the proxy more cautious.

use std::{collections::HashSet, sync::LazyLock};

const KEYWORDS: &str = "\
    against all and any array as asc between binary by case char character columns connection cube date datetime \
    decimal desc distinct div do double duplicate else elseif end escape except exists explain float for from \
    group having high_priority in index inner int integer intersect interval into is join key kill lateral like \
    limit match member mod nchar not numeric of offset on or order over partition query regexp return returning \
    rlike rollup row select separator set signed some sql_calc_found_rows sql_no_cache straight_join then \
    time timestamp union unique unsigned update using value values varchar when where while window xor";

const FUNCTIONS: &str = "\
    abs acos adddate addtime aes_decrypt aes_encrypt any_value ascii asin atan atan2 avg benchmark bin \
    bin_to_uuid bit_and bit_count bit_length bit_or bit_xor cast ceil ceiling char_length character_length \
    charset coalesce coercibility collation compress concat concat_ws connection_id conv convert \
    convert_tz cos cot count crc32 cume_dist curdate current_date current_role current_time \
    current_timestamp current_user curtime database date_add date_format date_sub datediff day dayname \
    dayofmonth dayofweek dayofyear default degrees dense_rank elt exp export_set extract extractvalue \
    field find_in_set first_value floor format found_rows from_base64 from_days from_unixtime get_format \
    get_lock greatest group_concat grouping gtid_subset gtid_subtract hex hour if ifnull inet6_aton \
    inet6_ntoa inet_aton inet_ntoa insert instr is_free_lock is_ipv4 is_ipv4_compat is_ipv4_mapped is_ipv6 \
    is_used_lock is_uuid isnull json_array json_array_append json_array_insert json_arrayagg json_contains \
    json_contains_path json_depth json_extract json_insert json_keys json_length json_merge \
    json_merge_patch json_merge_preserve json_object json_objectagg json_overlaps json_pretty json_quote \
    json_remove json_replace json_schema_valid json_search json_set json_table json_type json_unquote \
    json_valid json_value lag last_day last_insert_id last_value lastval lcase lead least left length \
    linestring ln localtime localtimestamp locate log log10 log2 lower lpad ltrim make_set makedate \
    maketime max mbrcontains mbrintersects mbrwithin md5 microsecond mid min minute month monthname \
    name_const nextval now nth_value ntile nullif oct octet_length ord percent_rank period_add period_diff \
    pi point polygon position pow power quarter quote radians rand random_bytes rank regexp_instr \
    regexp_like regexp_replace regexp_substr release_all_locks release_lock repeat replace reverse right \
    round row_count row_number rpad rtrim schema sec_to_time second session_user setval sha sha1 sha2 sign \
    sin sleep soundex space sqrt st_area st_asbinary st_asgeojson st_astext st_buffer st_contains \
    st_distance st_distance_sphere st_geomfromgeojson st_geomfromtext st_geomfromwkb st_intersects st_srid \
    st_within st_x st_y std stddev stddev_pop stddev_samp str_to_date strcmp subdate substr substring \
    substring_index subtime sum sysdate system_user tan time_format time_to_sec timediff timestampadd \
    timestampdiff to_base64 to_days to_seconds trim truncate ucase uncompress uncompressed_length unhex \
    unix_timestamp updatexml upper user utc_date utc_time utc_timestamp uuid uuid_short uuid_to_bin \
    var_pop var_samp variance version week weekday weekofyear weight_string year yearweek";

/// Returns whether this word in lower case is a keyword or a built-in function.
pub fn contains(word: &[u8]) -> bool {
    static WORDS: LazyLock<HashSet<&[u8]>> =
        LazyLock::new(|| KEYWORDS.split(' ').chain(FUNCTIONS.split(' ')).map(str::as_bytes).collect());
    WORDS.contains(word)
}
