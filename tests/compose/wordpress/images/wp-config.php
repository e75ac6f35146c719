<?php
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_HOST', getenv('WORDPRESS_DB_HOST'));
define('DB_PASSWORD', getenv('WORDPRESS_DB_PASSWORD'));
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
header('X-Upload-Limit: ' . ini_get('upload_max_filesize'));
require_once ABSPATH . 'wp-settings.php';
